// Lists the kinds of virtual machine that Skep is tested on. Each is a complete system under qemu,
// with its own kernel and init. To test another kind, add a row to the table.
//
//   const parts = await machineParts('debian')                         // minutes, once
//   const machine = await startMachine(lab, { number: 1, parts })      // test/support/machines/machine.ts: seconds
//
// Each kind of machine is built from the root directory of a Debian release (root-directory.ts) and
// a kernel. The directory is converted to a disk (machine-disk.sh), which is booted once to run
// `setup`. The disk and memory are then cached next to the root directories and expire with them.
// Every machine of that kind resumes from this snapshot.

import { createHash } from 'node:crypto'
import { existsSync, readFileSync, utimesSync } from 'node:fs'
import { join } from 'node:path'
import type { Architecture } from '../build/node-binary.ts'
import { run } from '../process.ts'
import { arm64MachineNeeds, cacheDirectory, installMissing, machineNeeds } from './packages.ts'
import { prepareDirectory, rootDirectory } from './root-directory.ts'

export interface MachineKind {
  readonly about: string
  /** The default is x64. An arm64 machine has its own packages and init (see arm64-disk.sh). */
  readonly architecture?: Architecture
  /** The Debian code name of the release. */
  readonly release: string
  /** Arguments for `apt-get install`, in addition to the packages that every machine has. */
  readonly packages?: readonly string[]
  /** Packages that replace the common packages. */
  readonly base?: readonly string[]
  /** A command that runs as root during the first boot. */
  readonly setup?: string
  /**
   * Routine administration commands that erase kernel settings made by other programs. Tests run
   * them after the agent has started.
   */
  readonly upsets?: readonly string[]
}

export const machineKinds = {
  debian: {
    about: 'minimal Debian 13',
    release: 'trixie',
    upsets: [
      'systemctl restart nftables',
      'networkctl reconfigure $(ls /sys/class/net | grep ^en)',
    ],
  },
  docker: {
    about: 'Debian 13 with Docker',
    release: 'trixie',
    packages: ['docker.io', 'docker-cli', 'iptables'],
    upsets: ['systemctl restart docker'],
  },
  ufw: {
    about: 'Debian 13 behind ufw',
    release: 'trixie',
    packages: ['ufw'],
    setup: 'ufw allow OpenSSH && ufw --force enable',
    upsets: ['ufw reload'],
  },
  firewalld: {
    about: 'Debian 13 behind firewalld',
    release: 'trixie',
    packages: ['firewalld'],
    setup: 'firewall-cmd --state',
    upsets: ['firewall-cmd --reload'],
  },
  netplan: {
    about: 'Debian 13 with netplan',
    release: 'trixie',
    packages: ['netplan.io'],
    setup: netplan(),
    upsets: ['netplan apply'],
  },
  sysvinit: {
    about: 'Debian 13 with sysvinit',
    release: 'trixie',
    base: [
      ...['linux-image-cloud-amd64', 'sysvinit-core', 'orphan-sysvinit-scripts', 'udev', 'kmod'],
      ...['iproute2', 'nftables', 'openssh-server', 'procps'],
    ],
  },
  servers: {
    about: 'Debian 13 with NFS, SMB and syslog servers',
    release: 'trixie',
    // The cloud kernel has no CIFS client.
    base: [
      ...['linux-image-amd64', 'systemd-sysv', 'libpam-systemd', 'dbus', 'udev', 'kmod'],
      ...['iproute2', 'nftables', 'openssh-server', 'procps'],
      ...['nfs-kernel-server', 'samba', 'rsyslog'],
    ],
  },
  needrestart: {
    about: 'Debian 12 with needrestart 3.6, as in Ubuntu 24.04',
    release: 'bookworm',
    base: [
      ...['linux-image-cloud-amd64', 'systemd-sysv', 'libpam-systemd', 'dbus', 'udev', 'kmod'],
      ...['iproute2', 'nftables', 'openssh-server', 'procps', 'needrestart'],
    ],
  },
  selinux: {
    about: 'Debian 13 with SELinux enforced',
    release: 'trixie',
    packages: ['selinux-basics', 'selinux-policy-default'],
  },
  arm64: {
    about: 'Debian 13 for arm64 with 16 kB pages, and busybox as init',
    release: 'trixie',
    architecture: 'arm64',
  },
} as const satisfies Readonly<Record<string, MachineKind>>

export type MachineName = keyof typeof machineKinds

/** These kinds are tested separately, in test/machines/other-inits.test.ts. */
export const otherInits = ['sysvinit', 'selinux', 'arm64'] as const satisfies readonly MachineName[]
/** Each of these kinds is used by one test only: drivers.test.ts and system-updates.test.ts. */
const singleUse = ['servers', 'needrestart'] as const satisfies readonly MachineName[]
export type UsualMachine = Exclude<MachineName, (typeof otherInits | typeof singleUse)[number]>

export function isUsualMachine(name: MachineName): name is UsualMachine {
  return ![...otherInits, ...singleUse].some((other) => other === name)
}

/** The files and options from which qemu starts a machine. */
export interface MachineParts {
  /** The qemu program, and its arguments for everything except disks and network cards. */
  readonly hardware: readonly string[]
  readonly disk: string
  readonly kernel: string
  readonly initrd: string
  /** The SSH key for logging in as root. */
  readonly key: string
  /**
   * The compressed memory snapshot from the first boot. Without a snapshot, machines of this kind
   * boot normally.
   */
  readonly memory?: string
  /** Additional kernel command-line parameters. */
  readonly words: string
}

/**
 * Returns a command that replaces the networkd files of machine-disk.sh with a Netplan file, which
 * assigns each network card its address.
 */
function netplan(): string {
  const cards = Array.from({ length: 9 }, (_, index) => {
    const match = `match: { macaddress: "52:54:00:00:00:0${index + 1}" }`
    const routes = 'routes: [{ to: default, via: 10.99.0.1 }]'
    return `    card${index + 1}: { ${match}, addresses: [10.99.0.20${index + 1}/24], ${routes} }`
  })
  const file = ['network:', '  version: 2', '  renderer: networkd', '  ethernets:', ...cards]
  const path = '/etc/netplan/50-cards.yaml'
  return `(umask 077; printf '%s\\n' '${file.join("' '")}' >${path}) \\
    && rm /etc/systemd/network/10-card-*.network && netplan apply`
}

/** The packages of a default Debian installation or cloud image that can affect the agent. */
const common = [
  ...['linux-image-cloud-amd64', 'systemd-sysv', 'libpam-systemd', 'dbus', 'udev', 'kmod'],
  ...['apparmor', 'iproute2', 'nftables', 'openssh-server', 'procps'],
]

const directory = join(cacheDirectory, 'machines')
/** The scripts that convert a root directory to a disk. */
export const diskScripts: Readonly<Record<Architecture, string>> = {
  x64: join(import.meta.dirname, 'machine-disk.sh'),
  arm64: join(import.meta.dirname, 'arm64-disk.sh'),
}
const bootProgram = join(import.meta.dirname, 'first-boot.ts')
const timeoutMs = 15 * 60_000

/**
 * The machines are fully emulated, because few CI runners have KVM. They are about ten times slower
 * than the host, like a single-board computer. A snapshot can be restored only on the same virtual
 * hardware.
 *
 * Each machine has only one CPU. With two CPUs, qemu may execute code on one CPU while the other is
 * modifying that code, and Linux then crashes ("Oops: int3").
 *
 * The features of newer CPUs are slow to emulate, so the CPU models are those of small computers:
 * an x86 CPU without AVX and AES, and the CPU of a Raspberry Pi 5.
 */
const processors: Readonly<Record<Architecture, readonly string[]>> = {
  x64: ['qemu-system-x86_64', '-machine', 'pc', '-accel', 'tcg', '-cpu', 'Nehalem'],
  arm64: ['qemu-system-aarch64', '-machine', 'virt', '-accel', 'tcg', '-cpu', 'cortex-a76'],
}
const board = [
  ...['-smp', '1', '-m', '1024', '-nodefaults', '-display', 'none', '-device', 'virtio-rng-pci'],
]

/** Returns the reason why virtual machines cannot run here, or undefined if they can. */
export function machineSkipReason(): string | undefined {
  if (process.getuid?.() !== 0)
    return 'needs root to create the network and disks of the virtual machines'
  return process.arch === 'x64' ? undefined : 'the virtual machines run only on an x86-64 host'
}

export function partsIn(path: string, name: MachineName): MachineParts {
  const { architecture = 'x64' }: MachineKind = machineKinds[name]
  const [memory, words] = [join(path, 'memory'), join(path, 'words')]
  return {
    hardware: [...processors[architecture], ...board],
    disk: join(path, 'disk'),
    kernel: join(path, 'kernel'),
    initrd: join(path, 'initrd'),
    key: join(path, 'key'),
    ...(architecture === 'x64' ? { memory } : {}),
    words: existsSync(words) ? readFileSync(words, 'utf8').trim() : '',
  }
}

/**
 * Returns the parts for a machine with little RAM, which cannot use the snapshot.
 *
 * Such a machine often reuses pages that held code, and qemu must then discard all translations of
 * that code. With qemu's defaults, the machine stalls for minutes. A smaller translation cache and
 * fixed addresses for all programs keep the number of translations low.
 */
export function withMemory(parts: MachineParts, megabytes: number): MachineParts {
  const { memory: _, hardware, ...rest } = parts
  const changed = hardware
    .with(hardware.indexOf('-m') + 1, String(megabytes))
    .with(hardware.indexOf('-accel') + 1, 'tcg,tb-size=256')
  return { ...rest, hardware: changed, words: `${rest.words} norandmaps` }
}

/**
 * Returns the parts of a kind of machine, and builds them if necessary. If the build fails, throws
 * and caches nothing.
 */
export async function machineParts(
  name: MachineName,
  say: (line: string) => void = console.error,
): Promise<MachineParts> {
  const { architecture = 'x64' }: MachineKind = machineKinds[name]
  await installMissing(say, architecture === 'arm64' ? arm64MachineNeeds : machineNeeds)
  const { about, release, packages, upsets: _, ...setting }: MachineKind = machineKinds[name]
  const base = await rootDirectory({ release, packages: setting.base ?? common }, say)
  const root = packages === undefined ? base : await rootDirectory({ release, packages, base }, say)
  const { hardware } = partsIn('', name)
  const version = await run(hardware[0] ?? '', ['--version'], { timeoutMs })
  const made = createHash('sha256').update(
    JSON.stringify([root, setting, hardware, version.stdout]),
  )
  for (const source of [diskScripts[architecture], bootProgram]) made.update(readFileSync(source))
  const path = join(directory, `${name}-${made.digest('hex').slice(0, 12)}`)
  if (!existsSync(path)) {
    prepareDirectory(directory)
    say(`building a virtual machine (first run only): ${about}`)
    const node = [process.execPath, '--disable-warning=ExperimentalWarning']
    const words = [`${path}.lock`, ...node, bootProgram, path, root, name]
    const ended = await run('flock', words, { timeoutMs })
    if (ended.code !== 0 || !existsSync(path)) {
      const why = ended.timedOut ? 'the build timed out' : `${ended.stderr}${ended.stdout}`.trim()
      throw new Error(`the machine "${about}" cannot be built: ${why}`)
    }
  }
  const now = new Date()
  // prepareDirectory treats the modification time as the time of last use.
  utimesSync(path, now, now)
  return partsIn(path, name)
}
