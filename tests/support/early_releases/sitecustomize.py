"""Supplies two system calls that releases before 0.3.0 require, but that a Python from conda-forge lacks."""

import os

_pwritev = os.pwritev


def pwritev(descriptor, buffers, offset, flags=0):
    written = _pwritev(descriptor, buffers, offset)
    if flags:
        os.fdatasync(descriptor)
    return written


def copy_file_range(source, destination, count):
    return os.sendfile(destination, source, None, count)


if not hasattr(os, "RWF_DSYNC"):
    os.RWF_DSYNC, os.pwritev = 2, pwritev
if not hasattr(os, "copy_file_range"):
    os.copy_file_range = copy_file_range
