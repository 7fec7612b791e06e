"""Stores a request as the middleware of 31359f1 did.

The request is `POST /orders?a=1`, with the key `k`, the body `tea`, and `Authorization: Bearer ada`.
"""

NAME = b"f4c062cebd957d46837a48c7aacdfbf1k"
FINGERPRINT = bytes.fromhex("f17f25837543e4207d50755da3d45044")
FORMAT_1_WITHOUT_HEADERS = b"\x01\x00\x00"
BODY = b"old receipt"


def begin(table):
    return table.begin(NAME, fingerprint=FINGERPRINT)


def complete(lead):
    lead.complete(FORMAT_1_WITHOUT_HEADERS + BODY, status=201)
