"""Starts the servers of RINGLANE_BINARY."""

import os
import sys
from pathlib import Path

import pytest

REPOSITORY = Path(__file__).parents[3]
sys.path.append(str(REPOSITORY / "tests/clients"))


@pytest.fixture(scope="session")
def binary():
    return os.environ.get("RINGLANE_BINARY", str(REPOSITORY / "target/debug/ringlane"))


@pytest.fixture
def url(binary):
    from harness import server

    with server(binary, 64, 1) as running:
        yield f"ringlane://{running.address}"
