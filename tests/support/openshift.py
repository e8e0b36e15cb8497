"""Admission policies that treat pods as OpenShift's `restricted-v2` constraint does, as far as user ids go.

A pod that names no user and no fsGroup gets those of its namespace, with group 0. A pod that names others is rejected.
"""

from typing import Any

USER = 1000680000
LABEL = "test.oarlock.dev/assigned-ids"  # The policies apply to namespaces with this label.
API = "admissionregistration.k8s.io/v1"
NAME = "assigned-ids"


def policies() -> list[dict[str, Any]]:
    match = {
        "resourceRules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}],
        "namespaceSelector": {"matchExpressions": [{"key": LABEL, "operator": "Exists"}]},
    }
    assigned = {"runAsUser": USER, "fsGroup": USER, "runAsGroup": 0}
    fields = ", ".join(f"{key}: object.spec.?securityContext.?{key}.orValue({one})" for key, one in assigned.items())
    expression = f"Object{{spec: Object.spec{{securityContext: Object.spec.securityContext{{{fields}}}}}}}"
    mutation = {"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}}
    validations = [
        {
            "expression": f"object.spec.?securityContext.?{key}.orValue({USER}) == {USER}",
            "message": f"unable to validate against any security context constraint: {key}: Invalid value",
            "reason": "Forbidden",
        }
        for key in ("runAsUser", "fsGroup")
    ]
    specs = {
        "MutatingAdmissionPolicy": {"matchConstraints": match, "mutations": [mutation], "reinvocationPolicy": "Never"},
        "MutatingAdmissionPolicyBinding": {"policyName": NAME},
        "ValidatingAdmissionPolicy": {"matchConstraints": match, "validations": validations},
        "ValidatingAdmissionPolicyBinding": {"policyName": NAME, "validationActions": ["Deny"]},
    }
    return [{"apiVersion": API, "kind": kind, "metadata": {"name": NAME}, "spec": spec} for kind, spec in specs.items()]


def probe(namespace: str, **security: int) -> dict[str, Any]:
    """Returns a pod for a dry run that shows whether the policies are active yet."""
    spec = {"containers": [{"name": "probe", "image": "probe"}], "securityContext": security}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "probe", "namespace": namespace}, "spec": spec}
