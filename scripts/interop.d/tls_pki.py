"""Generates certificates, CRLs and key stores with openssl and keytool."""

import itertools
import subprocess
from dataclasses import dataclass
from pathlib import Path

import servers

PASSWORD = "mellon"
CA = "basicConstraints=critical,CA:TRUE\nkeyUsage=critical,keyCertSign,cRLSign\n"
KEYTOOL = ["keytool", "-J-XX:TieredStopAtLevel=1", "-J-XX:+UseSerialGC", "-noprompt"]


@dataclass(frozen=True)
class Credential:
    """A certificate with its key and the intermediate CAs that are presented with it."""

    certificate: Path
    key: Path
    intermediates: tuple[Path, ...] = ()
    is_root: bool = False

    def chain(self) -> str:
        return "".join(path.read_text() for path in (self.certificate, *self.intermediates))


class Pki:
    """A directory of generated files."""

    def __init__(self, directory: Path) -> None:
        servers.require("openssl", "java")
        directory.mkdir()
        self.directory = directory
        self.numbers = itertools.count(1)
        self.keys: dict[tuple[str, str], Path] = {}

    def path(self, suffix: str) -> Path:
        return self.directory / f"{next(self.numbers)}.{suffix}"

    def write(self, suffix: str, text: str) -> Path:
        path = self.path(suffix)
        path.write_text(text)
        return path

    def run(self, *args: object) -> str:
        words = [str(arg) for arg in args]
        done = subprocess.run(words, cwd=self.directory, capture_output=True, text=True, check=False)
        if done.returncode:
            raise RuntimeError(f"{' '.join(words)} failed: {done.stderr}{done.stdout}")
        return done.stdout

    def key(self, kind: str, owner: str) -> Path:
        """Returns the key of `owner`. `kind` is an algorithm, a curve or an RSA size."""
        if (kind, owner) not in self.keys:
            if kind.isdigit():
                options = ["RSA", "-pkeyopt", f"rsa_keygen_bits:{kind}"]
            elif kind.startswith(("P-", "secp")):
                options = ["EC", "-pkeyopt", f"ec_paramgen_curve:{kind}"]
            else:
                options = [kind]
            path = self.keys[kind, owner] = self.path("key")
            self.run("openssl", "genpkey", "-algorithm", *options, "-out", path)
        return self.keys[kind, owner]

    def issue(self, name: str, issuer: Credential | None, extensions: str | None, *,
              key: str = "P-256", owner: str = "leaf", options: tuple[str, ...] = (),
              days: int = 30) -> Credential:
        """Creates a certificate. `extensions=None` gives version 1, `issuer=None` self-signs."""
        private, request, out = self.key(key, owner), self.path("csr"), self.path("crt")
        self.run("openssl", "req", "-new", "-key", private, "-subj", f"/CN={name}" if name else "/",
                 "-out", request)
        args: list[object] = ["-signkey", private]
        if issuer:
            args = ["-CA", issuer.certificate, "-CAkey", issuer.key]
        if extensions is not None:
            args += ["-extfile", self.write("ext", extensions)]
        self.run("openssl", "x509", "-req", "-in", request, "-set_serial", next(self.numbers),
                 "-days", days, *args, *options, "-out", out)
        if issuer is None or issuer.is_root:
            return Credential(out, private, is_root=issuer is None)
        return Credential(out, private, (issuer.certificate, *issuer.intermediates))

    def ca(self, issuer: Credential, index: str, *args: object) -> str:
        """Runs `openssl ca` with a database that contains the lines `index`."""
        config = (f"[ca]\ndefault_ca=d\n[d]\ndatabase={self.write('index', index)}\n"
                  f"serial={self.write('serial', '7F01')}\nnew_certs_dir=.\ndefault_md=sha256\n"
                  "policy=p\n[p]\ncommonName=supplied\n")
        return self.run("openssl", "ca", "-batch", "-config", self.write("cnf", config),
                        "-cert", issuer.certificate, "-keyfile", issuer.key, *args)

    def issue_for_2090(self, issuer: Credential, extensions: str) -> Credential:
        key, request = self.key("P-256", "leaf"), self.path("csr")
        self.run("openssl", "req", "-new", "-key", key, "-subj", "/CN=future", "-out", request)
        text = self.ca(issuer, "", "-notext", "-in", request, "-startdate", "20900101000000Z",
                       "-enddate", "20910101000000Z", "-extfile", self.write("ext", extensions))
        return Credential(self.write("crt", text), key)

    def crl(self, issuer: Credential, revoked: list[Credential], *options: str) -> str:
        """Returns a CRL in PEM."""
        index = ""
        for credential in revoked:
            serial = self.run("openssl", "x509", "-in", credential.certificate, "-noout", "-serial")
            index += f"R\t491231000000Z\t200101000000Z\t{serial.strip()[7:]}\tunknown\t/CN=x\n"
        return self.ca(issuer, index, "-gencrl", *(options or ("-crldays", "30")))

    def pem(self, credential: Credential, *convert: str) -> Path:
        """Returns a PEM key store. `convert` is an openssl command that encodes the key."""
        key = credential.key.read_text()
        if convert:
            key = self.run("openssl", *convert, "-in", credential.key)
        return self.write("pem", credential.chain() + key)

    def pkcs12(self, credential: Credential, *options: str, password: str = PASSWORD) -> Path:
        out = self.path("p12")
        self.run("openssl", "pkcs12", "-export", "-in", self.pem(credential), "-name", out.stem,
                 "-passout", f"pass:{password}", *options, "-out", out)
        return out

    def keytool(self, store: Path, kind: str, *args: object) -> Path:
        self.run(*KEYTOOL, *args, "-keystore", store, "-storetype", kind, "-storepass", PASSWORD)
        return store

    def merge(self, kind: str, *sources: Path) -> Path:
        """Returns a store that keytool has filled with the entries of `sources`, in that order."""
        out = self.path(kind.lower())
        for source in sources:
            self.run(*KEYTOOL, "-importkeystore", "-srckeystore", source, "-srcstorepass", PASSWORD,
                     "-destkeystore", out, "-deststoretype", kind, "-deststorepass", PASSWORD)
        return out
