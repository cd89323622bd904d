"""Explains why a node's TLS certificate failed verification, and how to fix it."""

import ssl
from typing import Final

from ..errors import LoginError

CA_OPTION: Final = "--ca-file (ca_file in Python)"
# OpenSSL's X509_V_ERR_* codes.
EXPIRED: Final = 10
NAME_MISMATCH: Final = frozenset({62, 64})
"""The codes for a certificate that does not match the requested host name or IP address."""
TOO_WEAK: Final = frozenset({66, 67, 68})
"""The codes for a small key in the certificate or in its CA's, and for a weak signature digest."""


def make_certificate_error(address: str, error: ssl.SSLCertVerificationError, ca_option: str = CA_OPTION) -> LoginError:
    """Return a LoginError with advice for a certificate that failed verification. `address` is HOST:PORT."""
    if error.verify_code == EXPIRED:
        advice = f"Renew the certificate on the node, or that of its CA in {ca_option}."
    elif error.verify_code in TOO_WEAK:
        advice = "Issue it and its CA again, with RSA keys of at least 2048 bits and signatures by SHA-256."
    elif error.verify_code in NAME_MISMATCH:
        advice = "Connect to the node by a name that is in its certificate."
    else:
        advice = f"Pass the certificate of the signing CA with {ca_option}."
    return LoginError(f"The certificate of {address} is not trusted ({error.verify_message.rstrip('.')}). {advice}")
