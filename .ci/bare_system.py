"""A pytest plugin that takes away what only Linux has, so that CI finds a quick test that needs it without saying so.

pytest and all its children get namespaces with an empty /proc, and with 127.0.0.1 as the only IPv4 address. The kernel
cannot withhold OFD locks, so the test processes only lose their constants, as on macOS. Needs root.
"""

import ctypes
import fcntl
import os
import subprocess

CLONE_NEWNS, CLONE_NEWNET = 0x20000, 0x40000000
SETUP = """
mount --make-rprivate /
ip link set lo up
ip address delete 127.0.0.1/8 dev lo
ip address add 127.0.0.1/32 dev lo

# /dev/fd exists on macOS too, but here it leads into /proc. So build another /dev, with /proc under another name.
dev=$(mktemp -d)
mount -t tmpfs none "$dev"
for name in null zero full random urandom tty; do touch "$dev/$name"; mount --bind "/dev/$name" "$dev/$name"; done
mkdir "$dev/pts" "$dev/shm" "$dev/.proc"
mount -t devpts -o ptmxmode=666 none "$dev/pts"
mount --rbind /dev/shm "$dev/shm"
mount --rbind /proc "$dev/.proc"
ln -s .proc/self/fd pts/ptmx "$dev"
ln -s fd/0 "$dev/stdin"; ln -s fd/1 "$dev/stdout"; ln -s fd/2 "$dev/stderr"
mount --move "$dev" /dev
rmdir "$dev"
mount -t tmpfs none /proc
"""

if os.path.exists("/proc/self"):  # a worker is already inside
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS | CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "cannot create namespaces")
    subprocess.run(["/bin/sh", "-ec", SETUP], check=True)  # noqa: S603

del fcntl.F_OFD_GETLK, fcntl.F_OFD_SETLK, fcntl.F_OFD_SETLKW
