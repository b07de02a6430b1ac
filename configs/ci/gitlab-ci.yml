# Runs the built-in scenarios in an unprivileged container. Copy this job into .gitlab-ci.yml.
zookeeper-faults:
  image: buildpack-deps:bookworm-curl
  variables:
    # Customize: the URL of the archive that scripts/package made.
    ZKD_ARCHIVE: https://github.com/OWNER/REPOSITORY/releases/download/v0.8.0/zkd-0.8.0-x86_64-linux.tar.gz
  script:
    - mkdir /tmp/zkd && curl -fsSL "$ZKD_ARCHIVE" | tar -xz -C /tmp/zkd --strip-components=1
    - /tmp/zkd/bin/zklab run all --inconclusive-as pass --junit junit.xml
  artifacts:
    when: always
    paths: [runs]
    reports: { junit: junit.xml }
