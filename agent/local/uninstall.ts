// Implements `agent uninstall`, which removes the service, the daemon, and the agent's task
// containers, kernel settings and state. Named volumes are kept unless --remove-volumes is given. A
// new agent with the same state directory can use the kept volumes again.

import {
  existsSync,
  lstatSync,
  readdirSync,
  readlinkSync,
  realpathSync,
  rmdirSync,
  rmSync,
} from 'node:fs'
import { dirname, join } from 'node:path'
import { CodedError } from '../../core/base/error.ts'
import { formatCount } from '../../core/status/wording.ts'
import { mountPoints } from '../../net/linux/mount-points.ts'
import type { Clock } from '../base/clock.ts'
import { defaultSocket, defaultStateDirectory } from '../base/daemon-flags.ts'
import { eraseMemory } from '../base/memory-directory.ts'
import { formatShellWords } from '../base/shell.ts'
import { isListening } from '../base/sockets.ts'
import { eraseRuntime, namedVolumes } from '../containers/runtime/erase.ts'
import { removeSelinuxModule } from '../containers/runtime/security/selinux.ts'
import { removeBootService } from '../daemon/boot-service.ts'
import { isServiceForeign } from '../daemon/find-daemon.ts'
import { releaseHostNetwork } from '../daemon/host-network.ts'
import { removeLeftovers } from '../daemon/replace/leftovers.ts'
import { stopDaemon } from '../daemon/stop-daemon.ts'
import { loadIdentity } from '../keys/identity.ts'
import { Damages } from '../storage/damage.ts'
import { realDisk } from '../storage/disk.ts'
import { DurableFiles } from '../storage/durable-files.ts'
import { foreignListName, foreignNames, isForeignDirectory } from '../storage/foreign-files.ts'
import { endAllTraffic } from '../traffic/mailbox.ts'
import type { DaemonFlagValues } from './ensure-daemon.ts'

/** scripts/build/install.sh adds this link if sudo does not search the directory of its target. */
const sudoLink = { path: '/usr/bin/agent', target: '/usr/local/bin/agent' } as const

export interface UninstallOptions {
  readonly flags: DaemonFlagValues
  /** Whether named volumes are removed too. */
  readonly hasVolumes: boolean
  readonly clock: Clock
  /** Leaves the cluster through the API. The function is called only if the daemon is listening. */
  readonly leave: () => Promise<void>
  readonly say: (line: string) => void
}

/**
 * Removes the agent from this machine, and skips parts that do not exist. Throws `timeout` if the
 * daemon does not exit, and `invalid-argument` if the directory does not belong to an agent.
 */
export async function uninstall(options: UninstallOptions): Promise<void> {
  const { flags, hasVolumes, clock, leave, say } = options
  const socketPath = (flags.socket ?? defaultSocket).replace(/^unix:\/\//, '')
  const stateDirectory = flags['state-dir'] ?? defaultStateDirectory
  if (isForeignDirectory(stateDirectory)) {
    const text = `${stateDirectory} contains no state of an agent, so nothing was removed: check --state-dir, or delete the directory yourself`
    throw new CodedError('invalid-argument', text)
  }
  const [isNamed, hasState] = [flags['state-dir'] !== undefined, existsSync(stateDirectory)]
  const hasOtherService = (isNamed || !hasState) && isServiceForeign(stateDirectory)
  // All agents of a machine share its network settings and the files beside the executable.
  const mayHaveOtherAgent = hasOtherService || (isNamed && !hasState)
  const removed = [
    ...(hasState ? [stateDirectory] : []),
    ...(lstatSync(socketPath, { throwIfNoEntry: false })?.isSocket() === true ? [socketPath] : []),
  ]
  const nodeId = (await loadIdentity(stateDirectory).catch(() => undefined))?.nodeId
  if (await isListening(socketPath)) await leave()
  if (hasOtherService) {
    say('Kept the service, because it belongs to an agent with another state directory.')
  } else if (await removeBootService()) say('Removed the service.')
  if (await stopDaemon(stateDirectory, clock)) say('Stopped the agent.')
  const leftovers = mayHaveOtherAgent ? [] : await removeLeftovers(stateDirectory)
  for (const path of leftovers) say(`Removed ${path}.`)
  await endAllTraffic({ socketPath, stateDirectory }, clock)
  const log = (): void => undefined
  const files = new DurableFiles({
    disk: realDisk,
    damages: new Damages({ disk: realDisk, log }),
    log,
  })
  const runtime = { directory: join(stateDirectory, 'runtime'), files, clock }
  const ended = await eraseRuntime(runtime)
  if (ended > 0) say(`Stopped ${formatCount(ended, 'container')}.`)
  if (hasState && !hasOtherService)
    await releaseHostNetwork({ stateDirectory, erased: { nodeId }, say })
  await eraseTaskFiles(stateDirectory, dirname(socketPath))
  eraseMemory(`${socketPath}.kept`)
  await removeSelinuxModule({ ...runtime, say })
  const volumes = hasVolumes ? [] : namedVolumes(runtime)
  const foreign = foreignNames(stateDirectory)
  const kept = [...foreign, ...volumes.map((name) => join('runtime/volumes', name))]
  // A later run, which removes the volumes, needs the list again.
  if (volumes.length > 0) kept.push(foreignListName)
  if (existsSync(stateDirectory)) {
    const real = realpathSync(stateDirectory)
    removeExcept(real, new Set(kept.map((name) => join(real, name))))
    // Removes a symbolic link whose target has just been removed.
    if (!existsSync(stateDirectory)) rmSync(stateDirectory, { force: true })
  }
  if (removed.includes(socketPath)) rmSync(socketPath, { force: true })
  if (socketPath === defaultSocket) removeIfEmpty(dirname(socketPath))
  if (volumes.length > 0) {
    say(`Kept volumes in ${join(runtime.directory, 'volumes')}: ${volumes.join(', ')}.`)
    const where = isNamed ? ['--state-dir', stateDirectory] : []
    const command = formatShellWords(['agent', 'uninstall', '--remove-volumes', ...where])
    say(
      `A new agent on this machine can use these volumes. To delete them and their data, run "${command}".`,
    )
  }
  // While volumes remain, sudo must still find the command that deletes them.
  if (volumes.length === 0 && !mayHaveOtherAgent && hasSudoLink()) {
    rmSync(sudoLink.path)
    say(`Removed the link ${sudoLink.path}.`)
  }
  if (foreign.length > 0) {
    say(`Kept the files that ${stateDirectory} had before the agent: ${foreign.join(', ')}.`)
  }
  if (removed.length === 0) {
    return say(
      `No agent state was found in ${stateDirectory}. If it is elsewhere, use --state-dir.`,
    )
  }
  const but = kept.length === 0 ? '' : ', except for the data listed above'
  const next = mayHaveOtherAgent ? '' : ' You can now delete this executable.'
  say(`Removed ${removed.join(' and ')}${but}.${next}`)
}

/** Reports whether the install script's link exists and leads to this executable. */
function hasSudoLink(): boolean {
  const { path, target } = sudoLink
  const isOwn = existsSync(path) && realpathSync(path) === process.execPath
  return isOwn && lstatSync(path).isSymbolicLink() && readlinkSync(path) === target
}

/** Removes a file or a directory tree, except for the paths in `kept`. */
function removeExcept(path: string, kept: ReadonlySet<string>): void {
  if (kept.has(path)) return
  const isAbove = [...kept].some((each) => each.startsWith(`${path}/`))
  if (!isAbove) removeAll(path)
  else for (const name of readdirSync(path)) removeExcept(join(path, name), kept)
}

/**
 * Removes a directory tree. If a file system is mounted inside the tree, throws
 * `failed-precondition` before removing anything, because the mounted data does not belong to the
 * agent. If the path itself is a mount point, the directory is only emptied.
 */
function removeAll(path: string): void {
  const mounts = mountPoints('self')
  const inside = mounts.find((each) => each.startsWith(`${path}/`))
  if (inside !== undefined) {
    const text = `cannot remove ${path}: a file system is mounted at ${inside}; unmount it and run this command again`
    throw new CodedError('failed-precondition', text)
  }
  const parts = mounts.includes(path) ? readdirSync(path).map((name) => join(path, name)) : [path]
  for (const part of parts) rmSync(part, { recursive: true, force: true })
}

/** Removes the files that the agent keeps in memory for its tasks. */
async function eraseTaskFiles(stateDirectory: string, socketDirectory: string): Promise<void> {
  // The node ID is needed to tell this agent's task files from those of another agent that uses the
  // same directory.
  const identity = await loadIdentity(stateDirectory).catch(() => undefined)
  if (identity === undefined) return
  const directory = join(socketDirectory, 'tasks')
  eraseMemory(`${join(directory, identity.nodeId)}.kept`)
  eraseMemory(join(directory, identity.nodeId))
  for (const suffix of ['lease', 'devices'])
    rmSync(`${directory}.${identity.nodeId}.${suffix}`, { force: true })
}

/**
 * Removes the socket's directory only if the directory is empty, because other programs may have
 * stored files there.
 */
function removeIfEmpty(directory: string): void {
  try {
    rmdirSync(directory)
  } catch {
    // The directory is missing or not empty, and neither case is an error.
  }
}
