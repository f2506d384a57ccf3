// Lists the Docker engines that Skep is tested with, each as packaged in a Debian release. To test
// another engine, add a row to the table.
//
//   const lab = await openLab({ hosts: 1, root: await engineRoot('trixie') })    // test/support/lab.ts
//   const engine = await startEngine(lab.host(0))                                // engine 26.1

import { spawnSync } from 'node:child_process'
import { copyFileSync, mkdirSync, readFileSync, renameSync } from 'node:fs'
import { join } from 'node:path'
import { isInPath, newerPrograms } from './packages.ts'
import { rootDirectory } from './root-directory.ts'

export interface EngineRelease {
  /** The Debian code name of the release. */
  readonly release: string
  /**
   * The prefix of the engine's version. It is absent for a release under development, whose version
   * keeps changing.
   */
  readonly version?: string
}

export const engines = [
  { release: 'bookworm', version: '20.10.' },
  { release: 'trixie', version: '26.1.' },
  { release: 'forky' },
] as const satisfies readonly EngineRelease[]

/** The engine's package, and the programs that lab hosts and tests run. */
const commonPackages = [
  ...['docker.io', 'iptables', 'nftables', 'iproute2', 'procps', 'curl'],
  'libatomic1', // The pinned Node needs this library to run the agent from source.
]

const packages = {
  bookworm: commonPackages, // Up to Debian 12, the client is part of the engine's package.
  trixie: [...commonPackages, 'docker-cli', 'docker-compose'],
  forky: [...commonPackages, 'docker-cli'],
}

/**
 * Returns the root directory that contains the engine, for `openLab`. Building the directory takes
 * minutes the first time. Returns undefined if this machine runs that release and has the engine
 * installed.
 */
export async function engineRoot(
  release: (typeof engines)[number]['release'],
): Promise<string | undefined> {
  if (isInPath('dockerd') && releaseHere() === release) return undefined
  return rootDirectory({ release, packages: packages[release] })
}

/**
 * Returns a root directory that contains the engine and Docker Compose. It is the directory of
 * `engineRoot('trixie')`, but is also built on a machine that runs that release.
 */
export function composeRoot(): Promise<string> {
  return rootDirectory({ release: 'trixie', packages: packages.trixie })
}

/**
 * Skep's commands match the output of the Docker client from this version on, and tests compare the
 * two.
 */
const clientMajorMin = 28

/**
 * Reports whether the Docker client is recent enough. Returns false if the client is missing or
 * cannot run.
 */
export function isRecentClient(program = 'docker'): boolean {
  const { stdout } = spawnSync(program, ['--version'], { encoding: 'utf8' })
  return Number(/version (\d+)\./.exec(stdout ?? '')?.[1]) >= clientMajorMin
}

/**
 * Gives the tests the client of the newest engine if this machine's client is too old (Debian 12
 * and 13).
 */
export async function installRecentClient(): Promise<void> {
  if (isRecentClient()) return
  const client = join((await engineRoot('forky')) ?? '/', 'usr/bin/docker')
  if (!isRecentClient(client)) {
    throw new Error(
      `${client} does not run on this machine; install version ${clientMajorMin} or later of the Docker client`,
    )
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
