// Installs the Debian packages that the tests, the demo and the benchmarks need. A package is
// installed only if its program is missing, and its services are not started. The engine and the
// registry are only unpacked into a cache directory, which `make clean` removes.

import { accessSync, constants, existsSync } from 'node:fs'
import { join } from 'node:path'
import { run } from '../process.ts'

/** A program name or absolute file path, and the package that provides it. */
export interface Need {
  readonly program: string
  readonly debianPackage: string
}

/**
 * The cache is outside the checkout, so that all checkouts share it. The Makefile uses the same
 * path.
 */
export const cacheDirectory = process.env['SKEP_CACHE'] ?? '/var/cache/skep'
const ownDirectory = join(cacheDirectory, 'programs')
/** The directory of programs that take precedence over the machine's own versions. */
export const newerPrograms = join(ownDirectory, 'newer')

/**
 * The packages that are unpacked into the cache instead of installed. Each is mapped to the other
 * packages that it needs at run time.
 */
const unpacked: Readonly<Record<string, readonly string[]>> = {
  'docker.io': ['containerd', 'runc', 'tini'],
  'docker-cli': [],
  'docker-registry': [],
  knot: [],
  pebble: [],
  prometheus: [],
  promtool: [],
}

/** The additional programs that a Docker engine needs. */
export const engineNeeds: readonly Need[] = [
  { program: 'dockerd', debianPackage: 'docker.io' },
  { program: 'iptables', debianPackage: 'iptables' },
]

/** The programs that every lab of network namespaces needs. */
const labNeeds: readonly Need[] = [
  { program: 'ip', debianPackage: 'iproute2' },
  { program: 'nsenter', debianPackage: 'util-linux' },
  { program: 'curl', debianPackage: 'curl' },
  { program: 'wget', debianPackage: 'wget' },
  { program: 'pgrep', debianPackage: 'procps' },
]

/** The programs that virtual machines need. */
export const machineNeeds: readonly Need[] = [
  { program: 'qemu-system-x86_64', debianPackage: 'qemu-system-x86' },
  { program: 'qemu-img', debianPackage: 'qemu-utils' },
  { program: 'mke2fs', debianPackage: 'e2fsprogs' },
  { program: 'ssh', debianPackage: 'openssh-client' },
  { program: 'zstd', debianPackage: 'zstd' },
]

export const arm64MachineNeeds: readonly Need[] = [
  ...machineNeeds,
  { program: 'qemu-system-aarch64', debianPackage: 'qemu-system-arm' },
]

const architecture = process.arch === 'arm64' ? 'aarch64' : 'x86_64'
/** This library shifts the wall clock of a single process. */
export const faketimeLibrary = `/usr/lib/${architecture}-linux-gnu/faketime/libfaketimeMT.so.1`

/** The programs that the chaos test and the site test need. */
export const chaosNeeds: readonly Need[] = [
  { program: 'strip', debianPackage: 'binutils' },
  { program: 'mke2fs', debianPackage: 'e2fsprogs' },
  { program: 'losetup', debianPackage: 'mount' },
  { program: faketimeLibrary, debianPackage: 'libfaketime' },
  { program: 'git', debianPackage: 'git' },
  { program: 'docker-registry', debianPackage: 'docker-registry' },
  // Skep creates its nftables rules without nft, but tests use nft to list rules and to drop packets.
  { program: 'nft', debianPackage: 'nftables' },
  // In the site test, dnsmasq shares a node with Skep.
  { program: 'dnsmasq', debianPackage: 'dnsmasq-base' },
  // restic checks and restores the backups, and writes backups that Skep must restore.
  { program: 'restic', debianPackage: 'restic' },
]

/** The programs and Python modules that the test of Ansible needs. Only `make soak` runs that test. */
export const ansibleNeeds: readonly Need[] = [
  { program: 'ansible-playbook', debianPackage: 'ansible' },
  { program: '/usr/lib/python3/dist-packages/docker', debianPackage: 'python3-docker' },
  { program: '/usr/lib/python3/dist-packages/jsondiff', debianPackage: 'python3-jsondiff' },
]

/** The programs that the test of the manual's recipes needs. Only `make soak` runs that test. */
export const recipeNeeds: readonly Need[] = [
  { program: 'clevis', debianPackage: 'clevis' },
  // Unlike the package tang, this package has no socket unit. socat serves the program instead.
  { program: '/usr/libexec/tangd', debianPackage: 'tang-common' },
  { program: 'socat', debianPackage: 'socat' },
  { program: 'mke2fs', debianPackage: 'e2fsprogs' },
]

/** The proxy of the tests of port 443. Only `make soak` runs them. Debian's other Squid cannot inspect TLS. */
export const proxyNeeds: readonly Need[] = [
  { program: '/usr/lib/squid/security_file_certgen', debianPackage: 'squid-openssl' },
  { program: 'openssl', debianPackage: 'openssl' },
  { program: 'mke2fs', debianPackage: 'e2fsprogs' },
]

const arm64Libraries = '/usr/aarch64-linux-gnu/lib'

/** The programs that `make test` needs. */
export const shortNeeds: readonly Need[] = [
  ...engineNeeds,
  { program: 'strip', debianPackage: 'binutils' },
  { program: 'zstd', debianPackage: 'zstd' },
  { program: 'docker-registry', debianPackage: 'docker-registry' },
  // openssl checks the certificates that Skep creates.
  { program: 'openssl', debianPackage: 'openssl' },
  { program: 'script', debianPackage: 'bsdutils' },
  { program: '/usr/share/zoneinfo/Europe/Berlin', debianPackage: 'tzdata' },
]

/** The programs that `make test-full` needs. */
export const testNeeds: readonly Need[] = [
  ...shortNeeds,
  ...chaosNeeds,
  // Image archives can also be compressed with xz and bzip2.
  { program: 'xz', debianPackage: 'xz-utils' },
  { program: 'bzip2', debianPackage: 'bzip2' },
  // Tests open a page in Chromium through every node.
  { program: 'chromium', debianPackage: 'chromium' },
  // certutil makes Chromium trust the root certificate of a CA.
  { program: 'certutil', debianPackage: 'libnss3-tools' },
  // h2load is an HTTP/2 client that keeps many streams busy.
  { program: 'h2load', debianPackage: 'nghttp2-client' },
  // Pebble is an ACME server with its own DNS server.
  { program: 'pebble', debianPackage: 'pebble' },
  // Knot is an authoritative DNS server that accepts signed updates.
  { program: 'knotd', debianPackage: 'knot' },
  // Prometheus scrapes the metrics, and its promtool validates their format.
  { program: 'prometheus', debianPackage: 'prometheus' },
  // Buildah builds images on a machine without Docker.
  { program: 'buildah', debianPackage: 'buildah' },
  // sshd is the server for --host ssh://.
  { program: 'sshd', debianPackage: 'openssh-server' },
  { program: 'ssh', debianPackage: 'openssh-client' },
  // These programs create the file systems on which the identity of data is tested.
  { program: 'mkfs.xfs', debianPackage: 'xfsprogs' },
  { program: 'mkfs.btrfs', debianPackage: 'btrfs-progs' },
  { program: 'mkfs.vfat', debianPackage: 'dosfstools' },
  // age encrypts the secrets that Skep must decrypt.
  { program: 'age', debianPackage: 'age' },
  // getfattr and setfattr compare the extended attributes of copied files.
  { program: 'getfattr', debianPackage: 'attr' },
  // sqlite3 writes to a volume while it is copied, and checks the copy.
  { program: 'sqlite3', debianPackage: 'sqlite3' },
  // zsh and fish load the completions that the agent prints.
  { program: 'zsh', debianPackage: 'zsh' },
  { program: 'fish', debianPackage: 'fish' },
  // tmux captures the screen of `agent top`.
  { program: 'tmux', debianPackage: 'tmux' },
  // strace injects system call failures into the agent.
  { program: 'strace', debianPackage: 'strace' },
  // The differential test links its probe statically, and runs commands with Docker's Python client.
  { program: 'gcc', debianPackage: 'gcc' },
  { program: `/usr/lib/${architecture}-linux-gnu/libc.a`, debianPackage: 'libc6-dev' },
  { program: '/usr/lib/python3/dist-packages/docker', debianPackage: 'python3-docker' },
  // debootstrap builds the root directories of other Debian releases, which contain their engines.
  { program: 'debootstrap', debianPackage: 'debootstrap' },
  // The arm64 build is tested under an emulator.
  ...(process.arch === 'x64'
    ? [
        { program: 'qemu-aarch64-static', debianPackage: 'qemu-user-static' },
        { program: 'aarch64-linux-gnu-strip', debianPackage: 'binutils-aarch64-linux-gnu' },
        { program: `${arm64Libraries}/libc.so.6`, debianPackage: 'libc6-arm64-cross' },
        { program: `${arm64Libraries}/libstdc++.so.6`, debianPackage: 'libstdc++6-arm64-cross' },
      ]
    : []),
]

// The test images are built from /bin/busybox, which must be statically linked. Debian's other
// busybox package is dynamically linked.
const staticBusybox = 'busybox-static'
const timeoutMs = 20 * 60_000

/** Adds the cached programs to the PATH of this process and its children. */
export function useOwnPrograms(): void {
  const own = ['usr/sbin', 'usr/bin'].map((path) => join(ownDirectory, path))
  const before = (process.env['PATH'] ?? '').split(':')
  process.env['PATH'] = [...new Set([newerPrograms, ...before, ...own])].join(':')
}

/**
 * Returns the names of the Debian packages that are missing for a lab or for the programs in
 * `more`.
 */
export async function missingPackages(more: readonly Need[] = []): Promise<readonly string[]> {
  useOwnPrograms()
  const missing = [...labNeeds, ...more]
    .filter((need) => !isInPath(need.program))
    .map((need) => need.debianPackage)
  if (!(await isStaticBusybox())) missing.push(staticBusybox)
  return [...new Set(missing)]
}

/**
 * Installs the packages that are missing for a lab or for the programs in `more`. Requires root on
 * Debian. If the installation is not possible, throws an error that names the packages.
 */
export async function installMissing(
  say: (line: string) => void,
  more: readonly Need[] = [],
): Promise<void> {
  const missing = await missingPackages(more)
  if (missing.length === 0) return
  if (!isInPath('apt-get')) {
    throw new Error(
      `apt-get is not available; install the equivalents of these Debian packages: ${missing.join(', ')}`,
    )
  }
  say(`installing ${missing.join(', ')}`)
  await install(missing)
  // Since Debian 13, the client is a separate package. A failure to install it is not fatal.
  if (missing.includes('docker.io') && !isInPath('docker')) {
    await install(['docker-cli']).catch(() => undefined)
  }
  // In some releases, promtool is a separate package instead of a part of prometheus.
  if (missing.includes('prometheus') && !isInPath('promtool')) await install(['promtool'])
}

/** Reports whether a program is in PATH, /usr/sbin or /sbin. */
export function isInPath(program: string): boolean {
  if (program.startsWith('/')) return existsSync(program)
  const directories = [...(process.env['PATH'] ?? '').split(':'), '/usr/sbin', '/sbin']
  return directories.some((directory) => directory !== '' && isExecutable(join(directory, program)))
}

function isExecutable(path: string): boolean {
  try {
    accessSync(path, constants.X_OK)
    return true
  } catch {
    return false
  }
}

async function isStaticBusybox(): Promise<boolean> {
  if (!existsSync('/bin/busybox')) return false
  const ended = await run('dpkg', ['-s', staticBusybox], { timeoutMs }).catch(() => undefined)
  // Without dpkg, any installed busybox is accepted.
  return ended === undefined || ended.code === 0
}

async function install(packages: readonly string[]): Promise<void> {
  const usual = packages.filter((name) => unpacked[name] === undefined)
  const own = packages.flatMap((name) => unpacked[name]?.concat(name) ?? [])
  await runApt(['apt-install.sh'], usual)
  await runApt(['apt-unpack.sh', ownDirectory], own)
}

async function runApt(
  [script, ...words]: readonly [string, ...string[]],
  packages: readonly string[],
): Promise<void> {
  if (packages.length === 0) return
  const path = join(import.meta.dirname, script)
  const ended = await run('bash', [path, ...words, ...packages], { timeoutMs })
  if (ended.code === 0) return
  const why = ended.timedOut ? 'the installation timed out' : ended.stderr.trim()
  throw new Error(`apt-get cannot install ${packages.join(' ')}: ${why}`)
}
