"""Keeps an import path that release 0.4.0 documents. The checkpoints are implemented in `oarlock.runtime.state`."""
