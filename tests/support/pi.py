"""The emulated Raspberry Pi of deploy/ci/pi, with a switch for its power."""

import shlex
import subprocess
from pathlib import Path

from support.docker import wait_until
from support.testbed.processes import free_port

SCRIPTS = Path(__file__).resolve().parents[2] / "deploy/ci/pi"
AGGREGATOR = "10.0.2.100"
"""Exists only inside QEMU, which connects its ports 9050 to 9052, and `INDEX_PORT`, to this machine's loopback."""
INDEX_PORT = 3141
PATIENCE_S = 3600


def build_system():
    """The folder with the board's kernel and disk. This also installs the compiler for ARM."""
    return Path(subprocess.check_output([SCRIPTS / "build.sh"], text=True).strip())


class EmulatedPi:
    """A new board. The files of `given` are in /srv."""

    def __init__(self, system, folder, given, aggregator_port, index_port):
        self._system = system
        self._folder = folder
        self._ports = {9050 + offset: aggregator_port + offset for offset in range(3)} | {INDEX_PORT: index_port}
        self._ssh_port = free_port()
        self._qemu = None
        subprocess.run(["cp", "--sparse=always", self._system / "disk.img", folder], check=True)
        subprocess.run(["mkfs.ext4", "-q", "-d", given, folder / "given.img", "2G"], check=True)

    def __enter__(self):
        try:
            self.switch_on()
            self.run("sh", "-ec", "mount -o ro /dev/vdb /mnt; cp -r /mnt/. /srv; umount /mnt")
        except BaseException:
            self.cut_power()
            raise
        return self

    def __exit__(self, *_):
        self.cut_power()
        for disk in self._folder.glob("*.img"):
            disk.unlink()

    def switch_on(self):
        forward = f",hostfwd=tcp:127.0.0.1:{self._ssh_port}-:22"
        for inside, outside in self._ports.items():
            forward += f",guestfwd=tcp:{AGGREGATOR}:{inside}-cmd:socat - TCP:127.0.0.1:{outside}"
        command = ["env", f"FORWARD={forward}", SCRIPTS / "boot.sh", self._system / "Image", "disk.img"]
        command += ["-drive", "if=none,id=given,format=raw,file=given.img", "-device", "virtio-blk-device,drive=given"]
        with (self._folder / "console.log").open("a") as log:
            self._qemu = subprocess.Popen(command, cwd=self._folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        wait_until(lambda: self.try_command("true").returncode == 0, "the board's start", PATIENCE_S)

    def cut_power(self):
        """All that the board's kernel has not written to its disk is lost."""
        if self._qemu:
            self._qemu.kill()
            self._qemu.wait()

    def try_command(self, *command):
        assert self._qemu.poll() is None, (self._folder / "console.log").read_text()[-2000:]
        options = ["BatchMode=yes", "ConnectTimeout=30", "LogLevel=error", "StrictHostKeyChecking=accept-new"]
        options.append(f"UserKnownHostsFile={self._folder}/known_hosts")
        ssh = ["ssh", "-nF", "none", "-i", self._system / "key", "-p", str(self._ssh_port)]
        ssh += [f"-o{option}" for option in options]
        return subprocess.run(
            [*ssh, "root@127.0.0.1", shlex.join(command)], capture_output=True, text=True, check=False
        )

    def run(self, *command):
        done = self.try_command(*command)
        assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
        return done.stdout.strip()
