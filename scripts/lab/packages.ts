// Debian packages that tests, the demo and the figures need: found by the programs they bring, and
// installed only where one is missing. None of their services is started. The engine and the registry are not even
// installed: their files go into a folder of the cache, which `make clean` removes.

import { accessSync, constants, existsSync } from 'node:fs'
import { join } from 'node:path'
import { run } from '../process.ts'

/** A program, or the whole path of a file, and the package that has it. */
export interface Need {
  readonly program: string
  readonly debianPackage: string
}

/** Outside the checkout, so that all checkouts share it. The Makefile knows the name, too. */
export const cacheDirectory = process.env['SKEP_CACHE'] ?? '/var/cache/skep'
const ownDirectory = join(cacheDirectory, 'programs')
/** Programs that go before the machine's own. */
export const newerPrograms = join(ownDirectory, 'newer')

/** Packages that go into that folder, each with those whose programs it starts. */
const unpacked: Readonly<Record<string, readonly string[]>> = {
  'docker.io': ['containerd', 'runc', 'tini'],
  'docker-cli': [],
  'docker-registry': [],
  pebble: [],
  prometheus: [],
  promtool: [],
}

/** What real engines need besides. */
export const engineNeeds: readonly Need[] = [
  { program: 'dockerd', debianPackage: 'docker.io' },
  { program: 'iptables', debianPackage: 'iptables' },
]

/** Machines in network namespaces, with an engine or without. */
const labNeeds: readonly Need[] = [
  { program: 'ip', debianPackage: 'iproute2' },
  { program: 'nsenter', debianPackage: 'util-linux' },
  { program: 'curl', debianPackage: 'curl' },
  { program: 'pgrep', debianPackage: 'procps' },
]

/** Real machines, with a kernel of their own. */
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

const arm64Libraries = '/usr/aarch64-linux-gnu/lib'

/** The programs that `make test` needs. */
export const shortNeeds: readonly Need[] = [
  ...engineNeeds,
  { program: 'strip', debianPackage: 'binutils' },
  { program: 'docker-registry', debianPackage: 'docker-registry' },
  { program: 'zstd', debianPackage: 'zstd' },
  // Checks the certificates that Skep creates.
  { program: 'openssl', debianPackage: 'openssl' },
  { program: 'script', debianPackage: 'bsdutils' },
  { program: '/usr/share/zoneinfo/Europe/Berlin', debianPackage: 'tzdata' },
]

/** The programs that `make test-full` needs. */
export const testNeeds: readonly Need[] = [
  ...shortNeeds,
  ...machineNeeds,
  { program: 'git', debianPackage: 'git' },
  // Archives of images come packed by these, too.
  { program: 'xz', debianPackage: 'xz-utils' },
  { program: 'bzip2', debianPackage: 'bzip2' },
  // Its listing is compared with what we made without it.
  { program: 'nft', debianPackage: 'nftables' },
  // Opens a page through every node.
  { program: 'chromium', debianPackage: 'chromium' },
  // Makes it trust the root of an authority.
  { program: 'certutil', debianPackage: 'libnss3-tools' },
  // A client of HTTP/2 that keeps many streams busy.
  { program: 'h2load', debianPackage: 'nghttp2-client' },
  // An ACME server with its own DNS server.
  { program: 'pebble', debianPackage: 'pebble' },
  // Scrapes the metrics; its promtool judges their text.
  { program: 'prometheus', debianPackage: 'prometheus' },
  // Answers --host ssh://...
  { program: 'sshd', debianPackage: 'openssh-server' },
  // These two read the completions that we print for them.
  { program: 'zsh', debianPackage: 'zsh' },
  { program: 'fish', debianPackage: 'fish' },
  // Says what a terminal shows of agent top.
  { program: 'tmux', debianPackage: 'tmux' },
  // Gives the agent wrong answers of the kernel.
  { program: 'strace', debianPackage: 'strace' },
  // Builds the root folders of other releases, with their engines.
  { program: 'debootstrap', debianPackage: 'debootstrap' },
  // The build for arm64 is run, too, under an emulator.
  ...(process.arch === 'x64'
    ? [
        { program: 'qemu-aarch64-static', debianPackage: 'qemu-user-static' },
        { program: 'aarch64-linux-gnu-strip', debianPackage: 'binutils-aarch64-linux-gnu' },
        { program: `${arm64Libraries}/libc.so.6`, debianPackage: 'libc6-arm64-cross' },
        { program: `${arm64Libraries}/libstdc++.so.6`, debianPackage: 'libstdc++6-arm64-cross' },
      ]
    : []),
]

// The images are made of this very file; Debian's other busybox is not static.
const staticBusybox = 'busybox-static'
const timeoutMs = 20 * 60_000

/** Lets this process and its children find the programs of our folder. */
export function useOwnPrograms(): void {
  const own = ['usr/sbin', 'usr/bin'].map((path) => join(ownDirectory, path))
  const before = (process.env['PATH'] ?? '').split(':')
  process.env['PATH'] = [...new Set([newerPrograms, ...before, ...own])].join(':')
}

/** Debian's names of the packages that are missing for machines in namespaces and of `more`. */
export async function missingPackages(more: readonly Need[] = []): Promise<readonly string[]> {
  useOwnPrograms()
  const missing = [...labNeeds, ...more]
    .filter((need) => !isInPath(need.program))
    .map((need) => need.debianPackage)
  if (!(await isStaticBusybox())) missing.push(staticBusybox)
  return [...new Set(missing)]
}

/**
 * Installs what is missing for machines in namespaces and of `more`, as root on Debian. Throws with
 * the packages and what to do where it cannot.
 */
export async function installMissing(
  say: (line: string) => void,
  more: readonly Need[] = [],
): Promise<void> {
  const missing = await missingPackages(more)
  if (missing.length === 0) return
  if (!isInPath('apt-get')) {
    throw new Error(`missing here: ${missing.join(', ')} (names of Debian packages); install them`)
  }
  say(`installing ${missing.join(', ')}`)
  await install(missing)
  // From Debian 13 on the client is a package of its own, and nothing here fails without it.
  if (missing.includes('docker.io') && !isInPath('docker')) {
    await install(['docker-cli']).catch(() => undefined)
  }
  // Where it is not a part of the package prometheus, it is one of its own.
  if (missing.includes('prometheus') && !isInPath('promtool')) await install(['promtool'])
}

/** Whether a program is in PATH, or where root's programs are. */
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
  // Where there is no dpkg, a busybox that is there has to do.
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
  const why = ended.timedOut ? 'it took too long' : ended.stderr.trim()
  throw new Error(`apt-get cannot install ${packages.join(' ')}: ${why}`)
}
