"""The cases of the certificate and key store matrix, with the result that each server must give.

    scripts/interop --server all matrix_of                        # zkd and Apache ZooKeeper 3.9.6
    APACHE=/opt/apache-zookeeper-bin scripts/interop matrix_of    # zkd and that release

`scripts/interop newest/` compares generated combinations of the stores with Apache ZooKeeper 3.10.0.
It also reads the TLS, SASL and ACL settings from that release's jar, and fails if zkd ignores one
that is not listed as harmless.
"""

from dataclasses import dataclass, replace
from enum import Enum
from pathlib import Path
from typing import Any

from tls_pki import CA, PASSWORD, Credential, Pki


class Result(Enum):
    """Whether zkd and Apache 3.9 accept a case. docs/operate/tls.md lists every difference."""

    ACCEPT = "both accept"
    REJECT = "both reject"
    WEAK = "Apache accepts, and zkd with allowWeakAlgorithms"
    STRICTER = "only Apache accepts"
    EXTRA_FORMAT = "only zkd reads this encoding of its own files"

    def is_accepted(self, kind: str, allows_weak: bool = False) -> bool:
        if kind == "apache":
            return self in (Result.ACCEPT, Result.WEAK, Result.STRICTER)
        return self in (Result.ACCEPT, Result.EXTRA_FORMAT) or (self is Result.WEAK and allows_weak)


ACCEPT, REJECT, WEAK = Result.ACCEPT, Result.REJECT, Result.WEAK
STRICTER, EXTRA_FORMAT = Result.STRICTER, Result.EXTRA_FORMAT


@dataclass(frozen=True)
class ChainCase:
    """A chain that is presented to the server. The last two fields override `result`."""

    name: str
    credential: Credential
    result: Result
    as_server: Result | None = None
    in_tls12: Result | None = None


@dataclass(frozen=True)
class StoreCase:
    """A key store of the server, with the certificate that the server must present."""

    name: str
    store: Path
    presents: Credential
    result: Result


class Chains:
    """Chains for `hosts`, and the trust store that they are validated against."""

    def __init__(self, pki: Pki, hosts: list[str]) -> None:
        self.pki = pki
        self.names = "subjectAltName=" + ",".join(f"IP:{host}" for host in hosts) + "\n"
        self.trusted: list[Credential] = []
        self.cases: list[ChainCase] = []
        self.root = self.anchor("root")
        self.good = self.leaf(self.root)
        self.add_algorithms()
        self.add_leaves()
        self.add_paths()
        self.add_anchors()
        self.client_cases = self.name_cases()
        self.trust_store = pki.write("pem", "".join(c.certificate.read_text() for c in self.trusted))

    def anchor(self, name: str, extensions: str | None = CA, issuer: Credential | None = None,
               **options: Any) -> Credential:
        self.trusted.append(self.pki.issue(name, issuer, extensions, owner=name, **options))
        return replace(self.trusted[-1], intermediates=(), is_root=True)

    def intermediate(self, name: str, extensions: str | None = CA, **options: Any) -> Credential:
        return self.pki.issue(name, self.root, extensions, owner=name, **options)

    def leaf(self, issuer: Credential | None, extensions: str = "", **options: Any) -> Credential:
        return self.pki.issue("leaf", issuer, self.names + extensions, **options)

    def add(self, name: str, credential: Credential, result: Result,
            as_server: Result | None = None) -> None:
        self.cases.append(ChainCase(name, credential, result, as_server))

    def add_algorithms(self) -> None:
        for key, result in [("P-256", ACCEPT), ("P-384", ACCEPT), ("P-521", ACCEPT), ("2048", ACCEPT),
                            ("ED25519", ACCEPT), ("1024", WEAK), ("768", REJECT),
                            ("secp256k1", REJECT)]:
            self.add(f"key {key}", self.leaf(self.root, key=key), result)
        self.cases.append(ChainCase("key RSA-PSS", self.leaf(self.root, key="RSA-PSS"), ACCEPT,
                                    in_tls12=STRICTER))
        rsa = self.anchor("rsa", key="2048")
        for issuer, algorithm in [(self.root, "ECDSA"), (rsa, "RSA")]:
            for digest, result in [("sha512", ACCEPT), ("sha384", ACCEPT), ("sha1", WEAK),
                                   ("sha3-256", REJECT)]:
                leaf = self.leaf(issuer, options=(f"-{digest}",))
                self.add(f"{algorithm} with {digest}", leaf, result)
        self.add("RSA with md5", self.leaf(rsa, options=("-md5",)), REJECT)
        pss = ("-sigopt", "rsa_padding_mode:pss", "-sigopt", "rsa_pss_saltlen:digest")
        self.add("RSASSA-PSS signature", self.leaf(rsa, options=pss), ACCEPT)
        for key, result in [("P-521", ACCEPT), ("ED25519", ACCEPT), ("ED448", ACCEPT),
                            ("1024", WEAK), ("768", REJECT)]:
            self.add(f"CA key {key}", self.leaf(self.anchor(f"ca {key}", key=key)), result)
        sha1_root = self.anchor("sha1 root", options=("-sha1",))
        self.add("root self-signed with sha1", self.leaf(sha1_root), ACCEPT)

    def add_leaves(self) -> None:
        notice = "certificatePolicies=critical,@p\n[p]\npolicyIdentifier=1.2.3.4\nCPS.1=urn:cps\n"
        for name, extensions, as_client, as_server in [
            ("CA:TRUE", "basicConstraints=critical,CA:TRUE", ACCEPT, ACCEPT),
            ("any extended key usage", "extendedKeyUsage=anyExtendedKeyUsage", ACCEPT, ACCEPT),
            ("both purposes", "extendedKeyUsage=critical,serverAuth,clientAuth", ACCEPT, ACCEPT),
            ("clientAuth only", "extendedKeyUsage=clientAuth", ACCEPT, REJECT),
            ("serverAuth only", "extendedKeyUsage=serverAuth", REJECT, ACCEPT),
            ("codeSigning only", "extendedKeyUsage=codeSigning", REJECT, REJECT),
            ("digitalSignature", "keyUsage=critical,digitalSignature", ACCEPT, ACCEPT),
            ("keyAgreement only", "keyUsage=keyAgreement", REJECT, REJECT),
            ("Netscape server", "nsCertType=server", REJECT, ACCEPT),
            ("critical policies", "certificatePolicies=critical,1.2.3.4", ACCEPT, ACCEPT),
            ("critical policies with qualifier", notice, REJECT, REJECT),
            ("unknown extension", "1.2.3.4=ASN1:NULL", ACCEPT, ACCEPT),
            ("unknown critical extension", "1.2.3.4=critical,ASN1:NULL", REJECT, REJECT),
            ("critical CRL points", "crlDistributionPoints=critical,URI:urn:crl", REJECT, REJECT),
        ]:
            self.add(f"leaf with {name}", self.leaf(self.root, extensions), as_client, as_server)
        self.add("expired leaf", self.leaf(self.root, days=-1), REJECT)
        self.add("leaf not yet valid", self.pki.issue_for_2090(self.root, self.names), REJECT)
        self.add("self-signed leaf", self.leaf(None), REJECT)
        self.add("unknown CA", self.leaf(self.pki.issue("unknown", None, CA, owner="x")), REJECT)
        forged = self.pki.issue("root", None, CA, owner="x")
        unlinked = "authorityKeyIdentifier=none"
        self.add("CA with a trusted name", self.leaf(forged, unlinked), REJECT)

    def add_paths(self) -> None:
        only_ca = "basicConstraints=critical,CA:TRUE"
        for name, extensions, result in [
            ("CA", CA, ACCEPT),
            ("no key usage", only_ca, ACCEPT),
            ("codeSigning", CA + "extendedKeyUsage=codeSigning", ACCEPT),
            ("CA:FALSE", "basicConstraints=CA:FALSE", REJECT),
            ("no basic constraints", "keyUsage=keyCertSign", REJECT),
            ("version 1", None, REJECT),
            ("no keyCertSign", only_ca + "\nkeyUsage=digitalSignature", REJECT),
            ("unknown critical extension", CA + "1.2.3.4=critical,ASN1:NULL", REJECT),
            ("permitted address", CA + "nameConstraints=critical,permitted;IP:127.0.0.0/255.0.0.0", ACCEPT),
            ("excluded address", CA + "nameConstraints=critical,excluded;IP:127.0.0.0/255.0.0.0", REJECT),
            ("missing policy", CA + "policyConstraints=requireExplicitPolicy:0", REJECT),
        ]:
            self.add(f"intermediate: {name}", self.leaf(self.intermediate(name, extensions)), result)
        self.add("intermediate: expired", self.leaf(self.intermediate("old", days=-1)), REJECT)
        self.add("intermediate: sha1", self.leaf(self.intermediate("sha1", options=("-sha1",))), WEAK)
        policy = "certificatePolicies=1.2.3.4\n"
        strict = self.intermediate("policy", CA + policy + "policyConstraints=requireExplicitPolicy:0")
        self.add("intermediate: required policy", self.leaf(strict, policy), STRICTER)
        for length, result in [(0, REJECT), (1, ACCEPT)]:
            upper = self.intermediate(f"upper {length}", f"{only_ca},pathlen:{length}")
            leaf = self.leaf(self.pki.issue(f"lower {length}", upper, CA, owner="lower"))
            self.add(f"two intermediates, pathlen {length}", leaf, result)
        self.add("chain out of order", replace(leaf, intermediates=leaf.intermediates[::-1]), ACCEPT)
        self.add("chain with a gap", replace(leaf, intermediates=leaf.intermediates[:1]), REJECT)
        self.add("chain with root", replace(self.good, intermediates=(self.root.certificate,)), ACCEPT)

    def name_cases(self) -> list[ChainCase]:
        """Returns chains whose names fit no server, so that only a client can present them."""
        def limited(name: str, constraint: str) -> Credential:
            return self.intermediate(name, f"{CA}nameConstraints=critical,{constraint}")

        team = limited("team CA", "permitted;DNS:team.example.com")
        no_admin = limited("no admin CA", "excluded;DNS:admin")
        network = limited("network CA", "permitted;IP:10.0.0.0/255.0.0.0")
        plain, inside = "basicConstraints=CA:FALSE", "subjectAltName=DNS:a.team.example.com"
        return [ChainCase(f"names: CN={name}, {extensions}", self.pki.issue(name, ca, extensions), result)
                for name, ca, extensions, result in [
            ("admin", team, plain, REJECT),
            ("admin", team, self.names, REJECT),
            ("admin", team, inside, ACCEPT),
            ("admin", self.pki.issue("lower CA", team, CA, owner="lower"), plain, REJECT),
            ("a.team.example.com", team, plain, ACCEPT),
            ("a.team.example.com", self.pki.issue("lower", team, CA, owner="lower"), plain, REJECT),
            ("not a host", team, plain, ACCEPT),
            ("*.example.com", team, plain, STRICTER),
            ("Admin", no_admin, plain, REJECT),
            ("sysadmin", no_admin, plain, ACCEPT),
            ("10.1.2.3", network, plain, ACCEPT),
            ("192.168.1.1", network, plain, REJECT),
            ("192.168.1", network, plain, REJECT),
            ("fd00::1", network, plain, REJECT),
            ("", self.root, plain, REJECT),
            ("", self.root, "subjectAltName=URI:spiffe://a/b", REJECT),
            ("", self.root, "subjectAltName=critical,URI:spiffe://a/b", ACCEPT),
            ("uri", self.root, "subjectAltName=URI:foo", ACCEPT),
            ("uri", self.root, "subjectAltName=critical,URI:foo", REJECT),
        ]]

    def add_anchors(self) -> None:
        for name, extensions, result in [
            ("version 1", None, ACCEPT),
            ("CA:FALSE", "basicConstraints=CA:FALSE", REJECT),
            ("no basic constraints", "subjectKeyIdentifier=hash", REJECT),
            ("no keyCertSign", "basicConstraints=CA:TRUE\nkeyUsage=digitalSignature", REJECT),
            ("name constraints", CA + "nameConstraints=excluded;IP:127.0.0.0/255.0.0.0", STRICTER),
        ]:
            self.add(f"anchor: {name}", self.leaf(self.anchor(f"anchor {name}", extensions)), result)
        self.add("anchor: expired", self.leaf(self.anchor("expired", days=-1)), ACCEPT)
        outside = self.pki.issue("outside", None, CA, owner="x")
        self.add("anchor: intermediate", self.leaf(self.anchor("sub", issuer=outside)), ACCEPT)
        old_leaf = self.anchor("issued version 1", None, issuer=outside)
        self.add("anchor: version 1, not self-signed", self.leaf(old_leaf), STRICTER)
        pinned = self.anchor("pinned", self.names)
        self.add("pinned leaf", pinned, ACCEPT)
        self.add("pinned leaf of an unknown CA", self.anchor("one", self.names, outside), ACCEPT)
        self.add("pinned leaf, expired", self.anchor("pinned old", self.names, days=-1), ACCEPT)
        signed = replace(self.leaf(pinned), intermediates=(pinned.certificate,))
        self.add("signed by a pinned leaf", signed, REJECT)
        promoted = self.pki.issue("pinned", None, CA, owner="pinned")
        signed = replace(self.leaf(promoted), intermediates=(promoted.certificate,))
        self.add("signed by a pinned leaf that claims CA:TRUE", signed, REJECT)


def trust_stores(chains: Chains) -> tuple[Credential, list[tuple[str, Path, Result]]]:
    """Returns a client's chain, and JKS and PKCS12 trust stores to validate it against."""
    pki = chains.pki
    old, new = (pki.issue("renewed", None, CA, owner=owner) for owner in ("old CA", "new CA"))
    rollover = pki.path("jks")
    for alias, ca in (("old", old), ("new", new)):
        pki.keytool(rollover, "JKS", "-importcert", "-alias", alias, "-file", ca.certificate)
    unmarked = pki.path("p12")
    pki.run("openssl", "pkcs12", "-export", "-nokeys", "-in", new.certificate,
            "-passout", f"pass:{PASSWORD}", "-out", unmarked)
    return chains.leaf(new, "authorityKeyIdentifier=none"), [
        ("JKS, two CAs with one name", rollover, ACCEPT),
        ("PKCS12", pki.merge("PKCS12", rollover), ACCEPT),
        ("PKCS12, only a key entry", pki.pkcs12(new), REJECT),
        ("PKCS12, no trust attribute", unmarked, EXTRA_FORMAT),
    ]


def pem_stores(chains: Chains) -> list[StoreCase]:
    """Returns PEM key stores without a password."""
    pki, good = chains.pki, chains.good
    cases = [StoreCase(f"PEM, {case.name}", pki.pem(case.credential), case.credential, case.result)
             for case in chains.cases
             if case.name in ("key P-256", "key P-384", "key P-521", "key 2048", "key 1024",
                              "leaf with CA:TRUE", "leaf with critical policies", "intermediate: CA")]
    old = pki.issue("old", chains.root, None)
    edwards = chains.leaf(chains.root, key="ED25519")
    other_key = replace(good, key=pki.key("P-256", "x"))
    return cases + [
        StoreCase("PEM, version 1", pki.pem(old), old, ACCEPT),
        StoreCase("PEM, key first", pki.write("pem", good.key.read_text() + good.chain()), good, ACCEPT),
        StoreCase("PEM, no key", pki.write("pem", good.chain()), good, REJECT),
        StoreCase("PEM, no certificate", pki.write("pem", good.key.read_text()), good, REJECT),
        StoreCase("PEM, another key", pki.pem(other_key), good, REJECT),
        StoreCase("PEM, no password", pki.pem(good, "pkcs8", "-topk8", "-passout", "pass:x"), good, REJECT),
        StoreCase("PEM, SEC 1 key", pki.pem(good, "pkey", "-traditional"), good, EXTRA_FORMAT),
        StoreCase("PEM, Ed25519", pki.pem(edwards), edwards, EXTRA_FORMAT),
    ]


def encrypted_pem_stores(chains: Chains) -> list[StoreCase]:
    """Returns PEM key stores for a server that has a password."""
    def case(version: str, cipher: str, result: Result, password: str = PASSWORD) -> StoreCase:
        store = chains.pki.pem(chains.good, "pkcs8", "-topk8", version, cipher, "-provider", "legacy",
                               "-provider", "default", "-passout", f"pass:{password}")
        return StoreCase(f"PEM, {cipher}, password {password}", store, chains.good, result)

    ciphers = ["PBE-SHA1-3DES", "PBE-MD5-DES", "PBE-SHA1-RC2-40", "PBE-SHA1-RC2-128",
               "PBE-SHA1-RC4-40", "PBE-SHA1-RC4-128"]
    return [case("-v1", cipher, ACCEPT) for cipher in ciphers] + [
        case("-v1", "PBE-SHA1-3DES", REJECT, "wrong"),
        case("-v2", "aes-256-cbc", EXTRA_FORMAT),
    ]


def binary_stores(chains: Chains) -> list[StoreCase]:
    """Returns JKS and PKCS12 key stores."""
    pki, good = chains.pki, chains.good
    plain = pki.pkcs12(good)
    unfit = [pki.pkcs12(chains.leaf(chains.root, days=-1)),
             pki.pkcs12(chains.leaf(chains.root, "extendedKeyUsage=clientAuth"))]
    several = pki.merge("PKCS12", *unfit, plain)
    truncated = pki.path("p12")
    truncated.write_bytes(plain.read_bytes()[:400])
    trust_only = pki.keytool(pki.path("jks"), "JKS", "-importcert", "-file", good.certificate)
    # The other entry has expired, because Java would otherwise choose by the hash of the alias.
    two_passwords = pki.keytool(pki.merge("JKS", plain), "JKS", "-genkeypair", "-keyalg", "EC",
                                "-alias", "0", "-dname", "CN=other", "-keypass", "another",
                                "-startdate", "-9d", "-validity", "1")
    rc4 = ("-legacy", "-keypbe", "PBE-SHA1-RC4-128", "-certpbe", "PBE-SHA1-RC2-128")
    cases = [StoreCase(name, store, good, result) for name, store, result in [
        ("PKCS12", plain, ACCEPT),
        ("PKCS12, legacy ciphers", pki.pkcs12(good, "-legacy"), ACCEPT),
        ("PKCS12, RC4", pki.pkcs12(good, *rc4), ACCEPT),
        ("PKCS12, SHA-512 MAC", pki.pkcs12(good, "-macalg", "sha512"), ACCEPT),
        ("PKCS12, no MAC", pki.pkcs12(good, "-nomac"), ACCEPT),
        ("PKCS12, wrong password", pki.pkcs12(good, password="wrong"), REJECT),
        ("PKCS12, truncated", truncated, REJECT),
        ("PKCS12, several keys", several, ACCEPT),
        ("JKS, several keys", pki.merge("JKS", several), ACCEPT),
        ("JKS, a key with another password", two_passwords, ACCEPT),
        ("JKS, no key", trust_only, REJECT),
    ]]
    for key in ("P-521", "ED25519", "RSA-PSS"):
        leaf = chains.leaf(chains.root, key=key)
        cases.append(StoreCase(f"PKCS12, key {key}", pki.pkcs12(leaf), leaf, ACCEPT))
    return cases
