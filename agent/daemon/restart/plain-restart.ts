// Restarts the agent on request, and decides for every stop whether another agent will follow and
// can take over the traffic. Otherwise the ports must close, so that clients go elsewhere.

import { CodedError, reasonOf } from '../../../core/base/error.ts'
import type { Log } from '../../../core/base/log-record.ts'
import { exists, statIfAny } from '../../base/async-files.ts'
import { runProgram } from '../../base/child.ts'
import { trafficCommand } from '../../traffic/mailbox.ts'
import type { Fate } from '../../traffic/messages.ts'
import type { Installation } from '../../upgrade/contracts.ts'
import { ownUnit, stopMarkOf } from '../own-service.ts'
import type { Successor } from '../replace/replace-process.ts'

/** A small, busy machine needs many seconds to start an executable. A stop cannot wait that long. */
const runMsMax = { beforeStop: 30_000, duringStop: 5_000 } as const

/**
 * Begins a restart into the installed executable. Throws `conflict` or `failed-precondition` before
 * anything has stopped.
 */
export async function beginRestart(
  installation: Installation | undefined,
  log: Log,
): Promise<void> {
  if (installation === undefined) {
    throw new CodedError(
      'failed-precondition',
      'this agent is part of another program and cannot restart',
    )
  }
  const { installedPath } = installation
  if (installation.trial()?.state === 'running') {
    const text =
      'this node is testing a new executable, and a restart would roll it back; wait until "agent upgrade" shows that the node is done'
    throw new CodedError('conflict', text)
  }
  if (!(await isRunningFile(installedPath))) {
    const { failure } = await run([installedPath, '--version'], runMsMax.beforeStop)
    if (failure !== undefined) {
      const text = `the agent was not restarted, because its executable ${installedPath} ${failure}; put a working executable there`
      throw new CodedError('failed-precondition', text)
    }
  }
  installation.restart().catch((error: unknown) => {
    log('warn', 'agent.not-restarted', { reason: reasonOf(error) })
  })
}

/** Decides what the traffic processes do after this stop. `successor` is absent if the process will exit. */
export async function fateFor(stop: {
  readonly successor: Successor | undefined
  readonly installation: Pick<Installation, 'installedPath'>
  readonly socketPath: string
}): Promise<Fate> {
  const { successor, installation, socketPath } = stop
  if (successor === undefined && !(await isServiceRestarting(socketPath))) return 'pause'
  const path = successor?.path ?? installation.installedPath
  if (await isRunningFile(path)) return 'keep'
  const late = AbortSignal.timeout(runMsMax.duringStop)
  const { failure } = await run([path, trafficCommand])
  // If the executable does not respond in time, an upgrade is more likely than a downgrade.
  if (failure === undefined || late.aborted) return 'keep'
  // A release without the `restart` command would find its ports occupied by a holder.
  return /^Usage:\s+\S+ restart\b/m.test((await run([path, 'restart', '--help'])).output)
    ? 'hold'
    : 'end'
}

/** Reports whether the init system is stopping the agent in order to start it again. */
async function isServiceRestarting(socketPath: string): Promise<boolean> {
  // The init script creates this file (init-script.ts).
  if (await exists(`${stopMarkOf(socketPath)}.restart`)) return true
  const unit = await ownUnit()
  if (unit === undefined) return false
  const { output } = await run(['systemctl', 'list-jobs', '--no-legend', '--full', unit.name])
  return /\.service +(try-)?restart /.test(output)
}

/** Reports whether the init system will start this stopping agent again, now or after a reboot. */
export async function willReturn(socketPath: string): Promise<boolean> {
  if (await exists(`${stopMarkOf(socketPath)}.restart`)) return true
  const unit = await ownUnit()
  if (unit === undefined) return false
  return isReturnQueued(
    unit,
    (await run(['systemctl', 'list-jobs', '--no-legend', '--full'])).output,
  )
}

/** Interprets the output of `systemctl list-jobs`, whose columns are ID, unit, type and state. */
export function isReturnQueued(
  unit: { readonly name: string; readonly restart: string },
  jobs: string,
): boolean {
  if (/ (reboot|soft-reboot|kexec)\.target +start /.test(jobs)) return true
  const rows = jobs.split('\n').map((line) => line.trim().split(/ +/))
  const type = rows.find(([, name]) => name === unit.name)?.[2]
  // Without a job, the signal did not come from systemd, which then applies Restart=.
  return type === undefined ? ['always', 'on-success'].includes(unit.restart) : type !== 'stop'
}

async function isRunningFile(path: string): Promise<boolean> {
  const [own, other] = await Promise.all(['/proc/self/exe', path].map(statIfAny))
  return other !== undefined && own?.ino === other.ino && own.dev === other.dev
}

async function run(
  words: readonly [string, ...string[]],
  timeoutMs: number = runMsMax.duringStop,
): ReturnType<typeof runProgram> {
  try {
    return await runProgram(words, { input: '', timeoutMs, isQuiet: true })
  } catch (error) {
    // Node throws some errors of execve instead of emitting them.
    return { output: '', failure: `cannot be started: ${reasonOf(error)}` }
  }
}
