"""The TLS context of every client that verifies a server's certificate.

Python's defaults depend on its version: 3.13 added `VERIFY_X509_PARTIAL_CHAIN` and `VERIFY_X509_STRICT`. Both flags are
set here as Java behaves, so a trust store that works for Kafka's Java client works on every Python. Unlike Java, this
rejects a trusted CA that has expired, and RSA keys below 2048 bits.
"""

import ssl


def make_client_context(*, ca_file: str = "", ca_folder: str = "") -> ssl.SSLContext:
    """Create a context that trusts these PEM certificates, or else the system's. Raises OSError."""
    context = ssl.create_default_context(cafile=ca_file or None, capath=ca_folder or None)
    # Every certificate in the trust store is an anchor, even if its own issuer is missing.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    # Many private authorities omit extensions that RFC 5280 demands, such as the authority key identifier.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context
