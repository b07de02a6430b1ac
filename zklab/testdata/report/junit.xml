<?xml version="1.0" encoding="UTF-8"?>
<testsuites name="zklab" tests="5" failures="2" errors="1" time="9.050">
<testsuite name="a/leader-kill-loop.toml" tests="1" failures="0" errors="0" time="1.900" skipped="0" timestamp="2026-11-22T12:00:04">
<testcase name="leader kill loop on zkd" classname="leader kill loop" time="1.900">
<system-out>seed: 8f21c0
server: zkd 0.1.0
net: tun
verdict: pass
repro: zklab run a --seed 8f21c0
report: runs/x/report.html
host_stall_max_ms: 0.0
no_writes_max_ms: 31.2</system-out>
</testcase>
</testsuite>
<testsuite name="a/swarm.toml" tests="4" failures="2" errors="1" time="7.150" skipped="1">
<testcase name="swarm on zkd" classname="swarm" time="2.140">
<failure type="zxid-order" message="n3 served 0x200000733 after &lt;the client&gt; had seen 0x200000735">n3 served 0x200000733 after &lt;the client&gt; had seen 0x200000735
zxid-order: an answer went back
  op 8801  client 3  get /r/&quot;1&quot;  → ok  zxid 0x200000735  (0.000010 – 0.000020 s)
reproduce: zklab run a/swarm.toml --seed 8f21d1
minimize: zklab shrink runs/x</failure>
<system-out>zxid-order: an answer went back
  op 8801  client 3  get /r/&quot;1&quot;  → ok  zxid 0x200000735  (0.000010 – 0.000020 s)
reproduce: zklab run a/swarm.toml --seed 8f21d1
minimize: zklab shrink runs/x
seed: 8f21d1
server: zkd 0.1.0
verdict: bug
repro: zklab run a/swarm.toml --seed 8f21d1
report: runs/x/report.html
host_stall_max_ms: 0.0</system-out>
</testcase>
<testcase name="swarm on zkd #2" classname="swarm" time="2.000">
<skipped message="inconclusive: host stall 349 ms &gt; margin 100 ms"/>
<system-out>seed: 8f21d7
server: zkd 0.1.0
verdict: inconclusive
report: runs/x/report.html
host_stall_max_ms: 349.2</system-out>
</testcase>
<testcase name="swarm on zkd #3" classname="swarm" time="0.010">
<error type="env" message="no binary zkd">no binary zkd</error>
<system-out>seed: 8f21d8
server: zkd 0.1.0
verdict: environment
report: runs/x/report.html
host_stall_max_ms: 0.0</system-out>
</testcase>
<testcase name="swarm on zkd #4" classname="swarm" time="3.000">
<failure type="expectation" message="no_writes_max: wanted 300 ms, got 512 ms">no_writes_max: wanted 300 ms, got 512 ms
no_writes_max: expected 300 ms, got 512 ms</failure>
<system-out>no_writes_max: expected 300 ms, got 512 ms
seed: 8f21d9
server: zkd 0.1.0
verdict: missed
report: runs/x/report.html
host_stall_max_ms: 0.0</system-out>
</testcase>
</testsuite>
</testsuites>
