"""Decides whether data stays readable when a user changes a type, and which fields an older version would lose.

`can_read` and `same_defaults` compare the schemas of two versions. During a rolling update, a newer class must store
its values in the form of the active version. `Codec.project` uses `Fitting` to find the fields that this form lacks,
and raises `Misfit` if omitting them would lose data. A default such as `uuid4` looks like an assigned value, so the
leader runs such a command twice, and `Generated` and `Assignments` distinguish the two cases.
`oarlock.typed.versions` applies these checks to a whole class.
"""
