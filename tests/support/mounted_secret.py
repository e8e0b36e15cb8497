"""Writes a credentials directory as the kubelet writes the volume of a Secret."""

import os
import pathlib
import shutil
import tempfile


class MountedSecret:
    """Each file is a link through `..data`, which an update replaces atomically. In a keyword, `_` stands for a dot."""

    def __init__(self, path: pathlib.Path, **files: str | pathlib.Path | None) -> None:
        self.path = path
        self._files: dict[str, str] = {}
        path.mkdir()
        self.update(**files)

    def update(self, **changes: str | pathlib.Path | None) -> None:
        """A path stands for its content, and None removes a file."""
        for keyword, value in changes.items():
            name = keyword.replace("_", ".")
            if value is None:
                del self._files[name]
            else:
                self._files[name] = value if isinstance(value, str) else value.read_text()
        data, version = self.path / "..data", pathlib.Path(tempfile.mkdtemp(prefix="..", dir=self.path))
        previous = data.resolve() if data.exists() else None
        for name, text in self._files.items():
            (version / name).write_text(text)
        (self.path / "..data_tmp").symlink_to(version.name)
        (self.path / "..data_tmp").replace(data)
        visible = {name for name in os.listdir(self.path) if not name.startswith("..")}
        for name in self._files.keys() - visible:
            (self.path / name).symlink_to(f"..data/{name}")
        for name in visible - self._files.keys():
            (self.path / name).unlink()
        if previous is not None:
            shutil.rmtree(previous)
