"""The variables of `client.env`, which `duet join --dir` and `duet playground` write."""

import os
import ssl


def addresses() -> str:
    if urls := os.environ.get("DUET_URLS"):
        return urls
    raise ValueError("DUET_URLS is not set; load client.env, which has it if the nodes serve the HTTP API")


def tls() -> ssl.SSLContext:
    """Returns a context that trusts the cluster's authority, and shows the client's certificate."""
    authority, certificate, key = (os.environ.get(f"DUET_{name}") or None for name in ("CACERT", "CERT", "KEY"))
    if bool(certificate) != bool(key):
        raise ValueError("set both DUET_CERT and DUET_KEY, or neither")

    try:
        context = ssl.create_default_context(cafile=authority)
        if certificate:
            context.load_cert_chain(certificate, key)
    except OSError as error:
        raise ValueError(f"cannot use the files of DUET_CACERT, DUET_CERT and DUET_KEY: {error}") from error
    return context
