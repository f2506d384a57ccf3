// The real machines that the product is tried with: whole systems with a kernel and an init of their own,
// under qemu. Another one is another line.
//
//   const parts = await machineParts('debian')                         // minutes, once
//   const machine = await startMachine(lab, { number: 1, parts })      // test/support/machines/machine.ts: seconds
//
// A kind is a root folder of a Debian release (root-directory.ts) with a kernel, made a disk (machine-disk.sh)
// and booted once, when `setup` is typed on it. Its disk and its memory of then are kept beside the root
// folders, as long as those; each machine of that kind goes on from there.

import { createHash } from 'node:crypto'
import { existsSync, readFileSync, utimesSync } from 'node:fs'
import { join } from 'node:path'
import type { Architecture } from '../build/node-binary.ts'
import { run } from '../process.ts'
import { arm64MachineNeeds, cacheDirectory, installMissing, machineNeeds } from './packages.ts'
import { prepareDirectory, rootDirectory } from './root-directory.ts'

export interface MachineKind {
  readonly about: string
  /** x64 if absent. An arm64 one has packages and an init of its own: arm64-disk.sh. */
  readonly architecture?: Architecture
  /** Debian's name of its release. */
  readonly release: string
  /** Besides those that every machine has, as words for `apt-get install`. */
  readonly packages?: readonly string[]
  /** In place of those that every machine has. */
  readonly base?: readonly string[]
  /** Typed as root at the first boot. */
  readonly setup?: string
  /** Typed later, as its owner does now and then: takes away what others have written into its kernel. */
  readonly upsets?: readonly string[]
}

export const machineKinds = {
  debian: {
    about: 'Debian 13, nothing else',
    release: 'trixie',
    upsets: [
      'systemctl restart nftables',
      'networkctl reconfigure $(ls /sys/class/net | grep ^en)',
    ],
  },
  docker: {
    about: 'Debian 13 with its Docker',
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
  selinux: {
    about: 'Debian 13 with SELinux enforced',
    release: 'trixie',
    packages: ['selinux-basics', 'selinux-policy-default'],
  },
  arm64: {
    about: 'Debian 13 for arm64 with pages of 16 kB, and busybox as init',
    release: 'trixie',
    architecture: 'arm64',
  },
} as const satisfies Readonly<Record<string, MachineKind>>

export type MachineName = keyof typeof machineKinds

/** These have a story of their own: test/machines/other-inits.test.ts. */
export const otherInits = ['sysvinit', 'selinux', 'arm64'] as const satisfies readonly MachineName[]
export type UsualMachine = Exclude<MachineName, (typeof otherInits)[number]>

export function isUsualMachine(name: MachineName): name is UsualMachine {
  return !otherInits.some((other) => other === name)
}

/** What qemu starts a machine of. */
export interface MachineParts {
  /** qemu's name, and its words for all but disks and network cards. */
  readonly hardware: readonly string[]
  readonly disk: string
  readonly kernel: string
  readonly initrd: string
  /** Opens it by ssh, as root. */
  readonly key: string
  /** Its memory after the first boot, packed; without it machines of this kind boot. */
  readonly memory?: string
  /** More of the kernel's command line. */
  readonly words: string
}

/** Netplan's file in place of networkd's own (machine-disk.sh): for each card the address that goes with it. */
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

/** What Debian's installer and its cloud images bring, as far as the agent could tell. */
const common = [
  ...['linux-image-cloud-amd64', 'systemd-sysv', 'libpam-systemd', 'dbus', 'udev', 'kmod'],
  ...['apparmor', 'iproute2', 'nftables', 'openssh-server', 'procps'],
]

const directory = join(cacheDirectory, 'machines')
/** What makes a root folder a disk. */
export const diskScripts: Readonly<Record<Architecture, string>> = {
  x64: join(import.meta.dirname, 'machine-disk.sh'),
  arm64: join(import.meta.dirname, 'arm64-disk.sh'),
}
const bootProgram = join(import.meta.dirname, 'first-boot.ts')
const timeoutMs = 15 * 60_000

/**
 * Emulated whole, for few machines of continuous integration have KVM: some ten times slower than this one, as a
 * small board is. One processor: with two, qemu may run code that the other is just changing, and Linux ends
 * ("Oops: int3"). A saved state fits only what it was saved on. The processors are those of small boxes: one without
 * AVX and AES, and that of a Raspberry Pi 5. What newer ones can do besides is slow to emulate.
 */
const processors: Readonly<Record<Architecture, readonly string[]>> = {
  x64: ['qemu-system-x86_64', '-machine', 'pc', '-accel', 'tcg', '-cpu', 'Nehalem'],
  arm64: ['qemu-system-aarch64', '-machine', 'virt', '-accel', 'tcg', '-cpu', 'cortex-a76'],
}
const board = [
  ...['-smp', '1', '-m', '1024', '-nodefaults', '-display', 'none', '-device', 'virtio-rng-pci'],
]

/** Why no such machine can run here; undefined if it can. */
export function machineLack(): string | undefined {
  if (process.getuid?.() !== 0) return 'needs root, for the network and the disks of its machines'
  return process.arch === 'x64' ? undefined : 'its machines are x86-64, and emulated only there'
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

/** Builds a machine of that kind if need be. Throws with what went wrong; then nothing is kept. */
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
    say(`building a machine, once: ${about}`)
    const node = [process.execPath, '--disable-warning=ExperimentalWarning']
    const words = [`${path}.lock`, ...node, bootProgram, path, root, name]
    const ended = await run('flock', words, { timeoutMs })
    if (ended.code !== 0 || !existsSync(path)) {
      const why = ended.timedOut ? 'it took too long' : `${ended.stderr}${ended.stdout}`.trim()
      throw new Error(`the machine "${about}" cannot be built: ${why}`)
    }
  }
  const now = new Date()
  utimesSync(path, now, now) // Tells prepareDirectory when it was asked for last.
  return partsIn(path, name)
}
