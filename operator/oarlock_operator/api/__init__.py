"""Defines the custom resources as pydantic models, from which `oarlock_operator.crd` generates the CRDs."""
