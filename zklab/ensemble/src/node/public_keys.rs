//! The settings and JVM flags whose values are known to hold no secret.
//!
//! A key that is missing here only loses its value in reports, so add none that takes free text.

/// Keys of `zoo.cfg`, and JVM properties without `zookeeper.`. Those of `ssl.` also stand for the
/// ones of `ssl.quorum.`.
const SETTINGS: &str = "\
    4lw.commands.whitelist admin.enableLocalSocket admin.enableServer admin.forceHttps \
    admin.idleTimeout admin.needClientAuth admin.portUnification admin.rateLimiterIntervalInMS \
    admin.serverAddress admin.serverPort admin.snapshot.enabled advancedFlowControlEnabled \
    allowSaslFailedClients audit.enable autopurge.purgeInterval autopurge.snapRetainCount \
    clickhouseKeeperExtensions client.certReload client.portUnification client.secure \
    clientMemoryMaxBytes clientPortListenBacklog clientTcpKeepAlive closeSessionTxn.enabled \
    cnxTimeout commitLogCount commitProcessor.numWorkerThreads \
    connection_throttle_decrease_ratio connection_throttle_drop_decrease \
    connection_throttle_drop_increase connection_throttle_fill_count \
    connection_throttle_fill_time connection_throttle_freeze_time \
    connection_throttle_global_session_weight connection_throttle_local_session_weight \
    connection_throttle_renew_session_weight connection_throttle_tokens \
    connection_throttle_weight_enabled connectionMaxTokens connectToLearnerMasterLimit \
    db.autocreate digest.enabled DigestAuthenticationProvider.digestAlg \
    DigestAuthenticationProvider.enabled electionAlg electionPortBindRetry emulate353TTLNodes \
    enableEagerACLCheck enforce.auth.enabled enforce.auth.schemes enforceQuota \
    extendedTypesEnabled fastleader.maxNotificationInterval fastleader.minNotificationInterval \
    fips-mode flushDelay forceSnapshotSync forceSync fsync.warningthresholdms \
    globalOutstandingLimit history.trust.damaged initLimit \
    IPAuthenticationProvider.usexforwardedfor jaasLoginRenew java.net.preferIPv4Stack \
    java.security.auth.login.config java.security.krb5.conf java.security.krb5.kdc \
    java.security.krb5.realm jute.maxbuffer jute.maxbuffer.extrasize jvm.pause.info-threshold.ms \
    jvm.pause.monitor jvm.pause.sleep.time.ms jvm.pause.warn-threshold.ms \
    kerberos.canonicalizeHostNames kerberos.removeHostFromPrincipal \
    kerberos.removeRealmFromPrincipal largeRequestMaxBytes largeRequestThreshold \
    leader.closeSocketAsync leader.leaderConnectDelayDuringRetryMs leader.maxConcurrentDiffSyncs \
    leader.maxConcurrentSnapSyncs leader.maxTimeToWaitForEpoch leaderGapMaxMs leaderServes \
    leaderTimeoutMs learner.asyncSending learner.closeSocketAsync letAnySaslUserDoX \
    localSessionsEnabled localSessionsUpgradingEnabled maxBatchSize maxClientCnxns maxCnxns \
    maxConcurrentSnapSyncs maxGetChildrenResponseCacheSize maxResponseCacheSize \
    maxSessionTimeout memorySoftLimitBytes metricsProvider.className \
    metricsProvider.exportJvmInfo metricsProvider.httpHost metricsProvider.httpPort \
    metricsProvider.httpsPort metricsProvider.maxQueueSize minSessionTimeout \
    multiAddress.enabled multiAddress.reachabilityCheckEnabled namespaceMetricsMax \
    nio.numSelectorThreads nio.numWorkerThreads nio.sessionlessCnxnTimeout \
    observer.election.DelayMs observer.reconnectDelayMs observer.syncEnabled \
    observerMaster.sizeLimit observerMasterPort oraclePath portUnification preAllocSize \
    quorum.auth.enableSasl quorum.auth.kerberos.servicePrincipal \
    quorum.auth.learner.saslLoginContext quorum.auth.learnerRequireSasl \
    quorum.auth.server.saslLoginContext quorum.auth.serverRequireSasl quorumCnxnTimeoutMs \
    quorumListenOnAllIPs readonlymode.enabled reconfigEnabled request_stale_connection_check \
    request_stale_latency_check request_throttle_drop_stale request_throttle_max_requests \
    requestThrottleLimit requestThrottleStallTime sasl.serverconfig secureClientPort \
    secureClientPortAddress security.auth_to_local serializeLastProcessedZxid.enabled \
    server.realm serverCnxnFactory sessionLeases sessionRequireClientSASLAuth skipACL \
    slowRequestThresholdMs snapCount snapshot.compression.method snapshot.trust.empty \
    snapshotSizeFactor snapSizeLimitInKb ssl.allowReverseDnsLookup ssl.allowWeakAlgorithms \
    ssl.authProvider ssl.ciphersuites ssl.clientAuth ssl.clientHostnameVerification \
    ssl.context.supplier.class ssl.crl ssl.crl.location ssl.enabledProtocols \
    ssl.handshakeDetectionTimeoutMillis ssl.hostnameVerification ssl.ocsp ssl.protocol \
    ssl.sslProvider sslQuorum sslQuorumReloadCertFiles syncEnabled syncLimit tcpKeepAlive \
    testingonly.initialZxid throttled_op_wait_time tickTime txnLogSizeLimitInKb watchManagerName \
    znode.container.checkIntervalMs znode.container.maxNeverUsedIntervalMs \
    znode.container.maxPerMinute";

/// Key stores and trust stores, after `ssl.` or `ssl.quorum.`.
const STORES: [&str; 4] = [
    "keyStore",
    "trustStore",
    "client.keyStore",
    "server.trustStore",
];

/// The `-XX:` options that take a value.
const JVM_OPTIONS: &str = "\
    ActiveProcessorCount ConcGCThreads G1HeapRegionSize InitialRAMPercentage \
    InitiatingHeapOccupancyPercent MaxDirectMemorySize MaxGCPauseMillis MaxHeapSize \
    MaxMetaspaceSize MaxRAMPercentage MetaspaceSize ParallelGCThreads TieredStopAtLevel";

/// Returns true if the value of a setting or a JVM property holds no secret.
pub(super) fn is_public_setting(key: &str) -> bool {
    let key = key.strip_prefix("zookeeper.").unwrap_or(key);
    let key = key.replacen("ssl.quorum.", "ssl.", 1);

    let is_public_in_store = |(store, part): (&str, &str)| {
        STORES.contains(&store) && ["location", "passwordPath", "type"].contains(&part)
    };
    let store_key = key
        .strip_prefix("ssl.")
        .and_then(|rest| rest.rsplit_once('.'));
    let provider = key.strip_prefix("authProvider.");

    SETTINGS.split(' ').any(|public| public == key)
        || store_key.is_some_and(is_public_in_store)
        || provider.is_some_and(|name| name == "sasl" || name.parse::<u8>().is_ok())
}

/// Returns true if the value of the option `-XX:NAME=` holds no secret.
pub(super) fn is_public_jvm_option(name: &str) -> bool {
    JVM_OPTIONS.split(' ').any(|public| public == name)
}
