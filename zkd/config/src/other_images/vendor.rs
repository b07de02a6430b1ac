//! The vendors whose images have a target in zkd's Dockerfile, and the defaults of those images.

/// Variable in which each of zkd's images names its target: `server`, `bitnami` or `confluent`.
pub(super) const TARGET_VAR: &str = "ZKD_IMAGE_TARGET";

/// Publisher of a ZooKeeper image.
pub(super) struct Vendor {
    pub(super) name: &'static str,
    /// The target of the Dockerfile that replaces the vendor's image.
    pub(super) target: &'static str,
    /// Variables of which a deployment of the vendor's image sets at least one.
    pub(super) typical_variables: &'static [&'static str],
    /// Keys of `zoo.cfg` with the values that they have in the target, unless a variable sets them.
    pub(super) defaults: &'static [(&'static str, &'static str)],
}

pub(super) const BITNAMI: Vendor = Vendor {
    name: "Bitnami",
    target: "bitnami",
    typical_variables: &[
        "ALLOW_ANONYMOUS_LOGIN",
        "ZOO_ENABLE_AUTH",
        "ZOO_PORT_NUMBER",
        "ZOO_SERVER_ID",
    ],
    defaults: &[
        ("initLimit", "10"),
        ("syncLimit", "5"),
        ("maxSessionTimeout", "40000"),
        ("electionPortBindRetry", "0"),
        ("admin.serverAddress", "127.0.0.1"),
    ],
};

pub(super) const CONFLUENT: Vendor = Vendor {
    name: "Confluent",
    target: "confluent",
    typical_variables: &["ZOOKEEPER_CLIENT_PORT", "ZOOKEEPER_SECURE_CLIENT_PORT"],
    defaults: &[
        ("tickTime", "3000"),
        ("initLimit", "10"),
        ("syncLimit", "5"),
    ],
};

pub(super) const VENDORS: [Vendor; 2] = [BITNAMI, CONFLUENT];
