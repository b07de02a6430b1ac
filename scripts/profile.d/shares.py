"""Who has the processors, and in which system call. Usage: shares.py SERVER-PID,... < `perf script -F comm,pid,ip,sym` of the whole machine."""

import collections
import re
import sys

CALLS = {"sendto": "sending, which on loopback delivers too", "recvfrom": "receiving", "fdatasync": "syncing", "pwrite64": "writing files",
         "sched_yield": "giving way while awake",
         **dict.fromkeys(["epoll_wait", "futex", "write", "clock_nanosleep"], "polling, sleeping and waking")}


def doing(head, stack):
    pid = head.split()[-1]
    if pid not in sys.argv[1].split(","):
        return "idle" if pid == "0" else "the kernel's own threads" if "kthread" in stack else "the load generator, and all others"
    if call := re.search(r"__(?:x64|arm64|do)_sys_(\w+)", stack):
        return "servers: " + CALLS.get(call[1], "in the kernel otherwise")
    return "servers: " + ("in the kernel otherwise" if stack.lstrip().startswith("ffff") else "their own code")


samples = collections.Counter(doing(*sample.strip().partition("\n")[::2]) for sample in sys.stdin.read().split("\n\n") if sample.strip())
for what, count in samples.most_common():
    print(f"  {100 * count / samples.total():5.1f} %  {what}")
