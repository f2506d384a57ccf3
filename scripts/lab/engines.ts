// The Docker engines that the product is tried with, each as its Debian release has it. Another one
// is another line.
//
//   const lab = await openLab({ hosts: 1, root: await engineRoot('trixie') })    // test/support/lab.ts
//   const engine = await startEngine(lab.host(0))                                // engine 26.1

import { spawnSync } from 'node:child_process'
import { copyFileSync, mkdirSync, readFileSync, renameSync } from 'node:fs'
import { join } from 'node:path'
import { isInPath, newerPrograms } from './packages.ts'
import { rootDirectory } from './root-directory.ts'

export interface EngineRelease {
  /** Debian's name of the release. */
  readonly release: string
  /** How the engine's version begins; absent for a release in the making, which has the newest of the day. */
  readonly version?: string
}

export const engines = [
  { release: 'bookworm', version: '20.10.' },
  { release: 'trixie', version: '26.1.' },
  { release: 'forky' },
] as const satisfies readonly EngineRelease[]

/** With what hosts of a lab and their tests call there. */
const packages = [
  ...['docker.io', 'docker-cli', 'iptables', 'nftables', 'iproute2', 'procps', 'curl'],
  'libatomic1', // For the pinned Node, which runs the agent from source.
]

/**
 * The root folder with that engine, for `openLab`; built if need be, which takes minutes. Undefined
 * where this machine is of that release and has the engine itself.
 */
export async function engineRoot(
  release: (typeof engines)[number]['release'],
): Promise<string | undefined> {
  if (isInPath('dockerd') && releaseHere() === release) return undefined
  // Up to Debian 12 the client is in the engine's package.
  const own = packages.filter((name) => name !== 'docker-cli' || release !== 'bookworm')
  return rootDirectory({ release, packages: own })
}

/** Our commands speak as docker's client does from this version on, and tests compare the two. */
const clientMajorMin = 28

/** False also for one that is missing, or does not run here. */
export function isRecentClient(program = 'docker'): boolean {
  const { stdout } = spawnSync(program, ['--version'], { encoding: 'utf8' })
  return Number(/version (\d+)\./.exec(stdout ?? '')?.[1]) >= clientMajorMin
}

/** Where this machine's client is older (Debian 12 and 13), tests get that of the newest engine. */
export async function bringRecentClient(): Promise<void> {
  if (isRecentClient()) return
  const client = join((await engineRoot('forky')) ?? '/', 'usr/bin/docker')
  if (!isRecentClient(client)) {
    throw new Error(`${client} does not run here: install docker's client ${clientMajorMin}`)
  }
  mkdirSync(newerPrograms, { recursive: true })
  const part = join(newerPrograms, `docker.${process.pid}`)
  copyFileSync(client, part)
  renameSync(part, join(newerPrograms, 'docker'))
}

function releaseHere(): string | undefined {
  try {
    const words = readFileSync('/etc/os-release', 'utf8')
    return /^VERSION_CODENAME=(.*)$/m.exec(words)?.[1]
  } catch {
    return undefined
  }
}
