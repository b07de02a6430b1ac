"""zkd applies or refuses each TLS, SASL and ACL setting of the newest pinned Apache release.

The settings come from the release's jar, so pinning a newer one reveals what it has added.
"""

import glob
import os
import re
import subprocess

import servers
from apache_settings import settings_of
from harness import same, test
from servers import NEWEST_RELEASE, Ensemble
from test_tls_stores import BOTH, SECURE_PORT_KEYS, authorities_of

# Matches the name of a setting, or the path of a class that reads it.
PROTECTION = re.compile(
    r"(?i:ssl|tls|x509|cert|https|secur|fips|unification|sasl|kerberos|login|auth|super|audit|whitelist)|ACL|Acl|\bacl"
)

# The settings that zkd ignores, by the reason for which that admits no further client or peer.
HARMLESS = {
    "only clients read it":
        "client.secure sasl.client sasl.client.allowReverseDnsLookup sasl.client.canonicalize.hostname sasl.client.username "
        "sasl.clientconfig server.principal ssl.client.keyStore.location ssl.client.keyStore.password "
        "ssl.client.keyStore.passwordPath ssl.client.keyStore.type",
    "it is a security property of the JVM, and zkd refuses java.security.properties":
        "com.sun.security.onlyCheckRevocationOfEECert ocsp.enable",
    "it tunes how the JVM gets and renews its own Kerberos ticket":
        "kerberos.minReLoginTimeMs kerberos.shutdownTimeoutMs kinit requireKerberosConfig user.name",
    "Apache appends it to a principal, of which it then uses only the service and the host": "server.realm",
    "it selects an implementation": "ssl.sslProvider sun.security.jgss.native",
    "the leader checks the ACL in any case": "enableEagerACLCheck",
    "zkd never renegotiates": "jdk.tls.rejectClientInitiatedRenegotiation",
    "it only saves handshakes while the server does not serve": "netty.server.earlyDropSecureConnectionHandshakes",
    "the constant is not a setting": "jakarta.servlet.request.X509Certificate java.security.login.auth.config x509",
}

# Turns on each feature that other settings depend on.
FEATURES = SECURE_PORT_KEYS | {
    "authProvider.9": "org.apache.zookeeper.server.auth.EnsembleAuthenticationProvider",
    "enforce.auth.schemes": "digest",
    "fips-mode": "false",
    **dict.fromkeys(["sslQuorum", "admin.enableServer", "audit.enable", "enforce.auth.enabled", "quorum.auth.enableSasl"], "true"),
}
JAAS_SECTION = '%s { org.apache.zookeeper.server.auth.DigestLoginModule required user_a="b" username="a" password="b"; };\n'


class Checker:
    """Runs `zkd check` on a configuration with every protection, and one more setting."""

    def __init__(self, run):
        authorities = authorities_of(run)
        self.store = authorities.pki.write("pem", authorities.key_store("a", BOTH).read_text() + authorities.cas["a"].chain())
        jaas = authorities.pki.write("conf", "".join(JAAS_SECTION % name for name in ("Server", "QuorumServer", "QuorumLearner")))
        stores = {f"{prefix}.{store}Store.location": self.store for prefix in ("ssl", "ssl.quorum") for store in ("key", "trust")}
        self.base = FEATURES | stores | {"java.security.auth.login.config": jaas}
        self.server = Ensemble(run, "protection", ["zkd"] * 3)[1]
        done = self.check({}, "")
        assert done.returncode == 0, done.stderr

    def check(self, keys, flags):
        self.server.ensemble.keys = self.base | keys
        self.server.configure()
        return subprocess.run([self.server.zkd, "check", self.server.cfg], env=os.environ | {"SERVER_JVMFLAGS": flags},
                              capture_output=True, text=True, timeout=60, check=False)

    def is_ignored(self, name, is_flag):
        """Returns true if zkd would start with some value of the setting, and neither uses nor refuses a valid one."""
        key, starts = name.removeprefix("zookeeper."), False
        # The other keys of a store depend on its location.
        keys = {f"{key.rpartition('.')[0]}.location": self.store} if "Store." in key else {}
        values = {"location": [self.store], "passwordPath": [self.store], "type": ["PEM"]}
        for value in values.get(key.rpartition(".")[2], ["true", "yes", "1000"]):
            done = self.check(keys | {key: None if is_flag else value}, f"-D{name}={value}" if is_flag else "")
            assert done.returncode in (0, 1, 2), done
            used = done.stdout.partition("# Used:\n")[2].partition("\n\n")[0]
            if re.search(rf"^#?(zookeeper\.)?{re.escape(key)}=", used, re.MULTILINE):
                return False
            if done.returncode and re.search(rf"{re.escape(key)}=\S+: zkd ", done.stderr):
                return False
            starts |= done.returncode == 0
        return starts


@test("newest")
def test_protection_is_applied_or_refused(t):
    jars = [jar for pattern in servers.server_classpath(NEWEST_RELEASE).split(":") for jar in glob.glob(pattern)]
    (jar,) = (jar for jar in jars if re.search(r"/zookeeper-\d[^/]*\.jar$", jar))
    settings = {name: paths for name, paths in settings_of(jar).items() if PROTECTION.search(" ".join([name, *paths]))}
    samples = {"sslQuorum", "quorum.auth.enableSasl", "zookeeper.skipACL", "zookeeper.ssl.quorum.server.trustStore.type"}
    same("settings that were not found in the jar", samples - settings.keys(), set())
    checker, ignored = Checker(t.run), set()
    for name, paths in settings.items():
        is_flag = not any(path.endswith("/QuorumPeerConfig.class") for path in paths)
        if checker.is_ignored(name, is_flag):
            ignored.add(name.removeprefix("zookeeper."))
    harmless = {name for names in HARMLESS.values() for name in names.split()}
    assert ignored <= harmless, f"zkd ignores {sorted(ignored - harmless)}; apply or refuse them, or list them in HARMLESS"
    same("entries to remove from HARMLESS", harmless - ignored, set())
