// Finds the reason why this node cannot replace its own executable.

import { constants } from 'node:fs'
import { access } from 'node:fs/promises'
import { dirname } from 'node:path'
import { codeOf } from '../../../core/base/system-faults.ts'
import { isExecutable } from '../../../net/base/assets.ts'
import { mountPoints } from '../../../net/linux/mount-points.ts'
import { exists } from '../../base/async-files.ts'
import { ownUnit } from '../own-service.ts'

/** The facts about an installation that decide whether it can be upgraded. */
export interface InstallationFacts {
  readonly path: string
  readonly kind: 'executable' | 'archive' | 'npm' | 'source'
  readonly isFirstProcess: boolean
  readonly isMountPoint: boolean
  readonly isMissing: boolean
  /** The error code of an attempt to write to the executable's directory. */
  readonly writeFault: string | undefined
  /** The systemd service whose main process is the agent, with its Restart= setting. */
  readonly unit: { readonly name: string; readonly restart: string } | undefined
}

const byHand = 'replace the file yourself and restart the agent'

/** Returns the obstacle with its remedy, or undefined if there is none. */
export function obstacleOf(facts: InstallationFacts): string | undefined {
  const { path, kind, writeFault, unit } = facts
  const directory = dirname(path)
  if (kind === 'npm') {
    return 'the agent was installed with npm; install the new version with npm and restart the agent'
  }
  if (kind === 'source')
    return 'the agent runs from source; update the source and restart the agent'
  if (kind === 'archive') {
    return `the agent was installed from the archive, with its own libraries in ${directory}; unpack the new archive and restart the agent`
  }
  // The kernel does not deliver the alarm to process 1, and no process can outlive it.
  if (facts.isFirstProcess) {
    return 'the agent is process 1 of its container, so nothing could end a new agent that hangs; update the container image, or start the container with --init and a restart policy'
  }
  if (facts.isMissing) return `${path} has been removed; put the file back`
  if (facts.isMountPoint) {
    return `${path} is a mount point; mount its directory instead, or ${byHand}`
  }
  if (writeFault === 'EROFS' && unit !== undefined) {
    return `${directory} is read-only for ${unit.name}; remount it or add ReadWritePaths=${directory} to the unit, and restart the agent`
  }
  if (writeFault === 'EROFS') return `${directory} is read-only; remount it, or ${byHand}`
  if (writeFault !== undefined) {
    return `the agent may not write to ${directory}; change the directory's permissions, or ${byHand}`
  }
  if (unit !== undefined && unit.restart !== 'always') {
    return `${unit.name} has Restart=${unit.restart}, so systemd might not start the old agent if the new one fails; set Restart=always and run "systemctl daemon-reload"`
  }
  return undefined
}

export async function factsOf(path: string): Promise<InstallationFacts> {
  return {
    path,
    kind: await kindOf(path),
    isFirstProcess: process.pid === 1,
    isMountPoint: mountPoints('self').includes(path),
    isMissing: !(await exists(path)),
    writeFault: await access(dirname(path), constants.W_OK).then(() => undefined, codeOf),
    unit: await ownUnit(),
  }
}

async function kindOf(path: string): Promise<InstallationFacts['kind']> {
  if (!isExecutable()) return process.argv[1]?.includes('/node_modules/') ? 'npm' : 'source'
  return path === '/opt/skep/agent' && (await exists('/opt/skep/ld.so')) ? 'archive' : 'executable'
}
