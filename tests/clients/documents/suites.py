"""suites.py PORT PROJECT PYTEST_ARGUMENT...: runs tests of a library's source package against the server at PORT.

PROJECT is a package of this environment. With `-` the arguments name files in this folder.
"""
import importlib.metadata
import os
import random
import socket
import subprocess
import sys
import tarfile
import tempfile
from importlib.machinery import ModuleSpec
from pathlib import Path
from unittest.mock import MagicMock

import numpy
import pytest

port, project, *arguments = sys.argv[1:]
os.environ |= {"REDIS_OM_URL": f"redis://127.0.0.1:{port}?decode_responses=True", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}


def source_folder():
    folder = Path(sys.prefix, "sources", project)
    if not folder.exists():
        folder.parent.mkdir(exist_ok=True)
        with tempfile.TemporaryDirectory(dir=folder.parent) as work:
            wanted = f"{project}=={importlib.metadata.version(project)}"
            subprocess.check_call([sys.executable, *"-m pip download -q --no-deps --no-binary".split(), project, "-d", work, wanted])
            tarfile.open(next(Path(work).glob("*.tar.gz"))).extractall(work)
            unpacked = next(path for path in Path(work).iterdir() if path.is_dir())
            # redis-om's tests import their helpers under this name.
            if (unpacked / "tests_sync").exists() and not (unpacked / "tests").exists():
                (unpacked / "tests").symlink_to("tests_sync")
            # Another test may have unpacked the same sources meanwhile.
            if not folder.exists():
                unpacked.rename(folder)
    return folder


os.chdir(Path(__file__).parent if project == "-" else source_folder())
sys.path.insert(0, os.getcwd())

# Each suite has its own idea of where its server is.
real_connect, real_lookup = socket.socket.connect, socket.getaddrinfo


def connect(connection, address):
    if address[1] != int(port) and address[1] not in range(6379, 6480):
        raise ConnectionRefusedError(f"only the server under test is there, not {address}")
    return real_connect(connection, ("127.0.0.1", int(port)))


def lookup(host, *more, **options):
    if host not in ("localhost", "127.0.0.1"):
        raise socket.gaierror(socket.EAI_NONAME, "only this machine is there")
    return real_lookup("127.0.0.1", *more, **options)


socket.socket.connect, socket.getaddrinfo = connect, lookup


def embed(texts, **_):
    """Stands for a language model: texts with the same words are near each other."""
    def of_word(word):
        return numpy.random.default_rng(random.Random(word.strip(".,?!").lower()).getrandbits(32)).normal(size=768)

    vectors = numpy.array([sum(map(of_word, text.split() or [""])) for text in texts], "float32")
    return vectors / numpy.linalg.norm(vectors, axis=1, keepdims=True)


if project == "redisvl":
    for name in "testcontainers", "testcontainers.compose", "sentence_transformers", "nltk", "nltk.corpus":
        sys.modules[name] = MagicMock(__spec__=ModuleSpec(name, None))
    sys.modules["testcontainers.compose"].DockerCompose().get_service_host_and_port.return_value = "127.0.0.1", int(port)
    sys.modules["sentence_transformers"].SentenceTransformer().encode = embed
    sys.modules["nltk"].corpus = sys.modules["nltk.corpus"]
    sys.modules["nltk.corpus"].stopwords.words.return_value = "a an and for in is of on or the to with".split()

options = "-q --tb=line -W ignore -o addopts= -p no:cacheprovider --continue-on-collection-errors --timeout=60 --asyncio-mode=auto"
plugins = "-p pytest_asyncio.plugin -p pytest_mock -p pytest_timeout"
pytest.main([*options.split(), *plugins.split(), *arguments])
