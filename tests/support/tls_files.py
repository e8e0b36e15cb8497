"""Reads certificates and credentials from files."""

from pathlib import Path

from oarlock.tls import CertificateInfo, Credentials, TlsFiles, build_credentials, certificate_infos, pem, read_pem


def read_credentials(files: TlsFiles) -> Credentials:
    """Reads the files and builds the contexts. Raises TlsError."""
    return build_credentials(files, read_pem(files))


def read_certificate(path: Path) -> CertificateInfo:
    """Returns the details of the first certificate in a file."""
    return certificate_infos(pem.certificates(pem.read(path), path))[0]
