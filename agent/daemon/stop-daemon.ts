// Stops the daemon that runs on this machine, on behalf of CLI commands.

import { existsSync, rmSync } from 'node:fs'
import { CodedError } from '../../core/base/error.ts'
import type { Clock } from '../base/clock.ts'
import { defaultSocket, defaultStateDirectory } from '../base/daemon-flags.ts'
import { formatShellWords } from '../base/shell.ts'
import { writeVolatile } from '../base/volatile-file.ts'
import { endAllTraffic } from '../traffic/mailbox.ts'
import { bootService } from './boot-service.ts'
import {
  commandLine,
  daemonPid,
  isServiceForeign,
  serviceOf,
  stopAllMsMax,
  visiblePid,
} from './find-daemon.ts'
import { releaseHostNetwork } from './host-network.ts'
import { stopMarkOf } from './own-service.ts'
import { trialMarkOf } from './replace/executable-paths.ts'
import { saveStartFlags } from './start-flags.ts'

const stopMsMax = 30_000

export interface StopOptions {
  readonly stateDirectory: string
  readonly socketPath: string
  readonly clock: Clock
  readonly say: (line: string) => void
}

/**
 * Stops the agent and all its containers, as a machine shutdown would. Other nodes take over the
 * tasks, and the node's state is kept until the agent starts again. The host gets its own network back.
 * Throws `timeout`.
 */
export async function stopWithContainers(options: StopOptions): Promise<void> {
  const { stateDirectory, socketPath, clock, say } = options
  const pid = visiblePid(stateDirectory)
  rmSync(trialMarkOf(stateDirectory), { force: true })
  if (pid === undefined) {
    // The service may be about to restart an agent that has crashed.
    serviceOf(stateDirectory)?.stop()
    say('No agent is running on this machine.')
    const hadTraffic = await endAllTraffic(options, clock)
    await releaseHost(options)
    if (!hadTraffic) return
    return say(
      'Closed its published ports. To stop its containers too, start the agent and repeat this command.',
    )
  }
  const found = bootService()
  const service = found?.owns(pid) === true ? found : undefined
  const words = commandLine(pid).split('\0').slice(0, -1)
  const flags = service === undefined ? words.slice(words.indexOf('daemon') + 1) : undefined
  const isSaved = await saveStartFlags(stateDirectory, flags)
  const startLine = formatShellWords(isSaved || service !== undefined ? startWords(options) : words)
  await writeVolatile(stopMarkOf(socketPath), '')
  try {
    if (service !== undefined) service.stop()
    else await stopDaemon(stateDirectory, clock, stopAllMsMax)
  } finally {
    rmSync(stopMarkOf(socketPath), { force: true })
  }
  await endAllTraffic(options, clock)
  say('Stopped the agent and its containers.')
  await releaseHost(options)
  say(`To start the agent again, run: ${startLine}`)
}

/** The agents of a machine share its network, so nothing is removed while another agent may use it. */
async function releaseHost(options: StopOptions): Promise<void> {
  const { stateDirectory } = options
  if (process.getuid?.() !== 0 || !existsSync(stateDirectory)) return
  if (daemonPid(stateDirectory) !== undefined || isServiceForeign(stateDirectory)) return
  await releaseHostNetwork(options)
}

function startWords({ stateDirectory, socketPath }: StopOptions): readonly string[] {
  return [
    ...['agent', 'start'],
    ...(stateDirectory === defaultStateDirectory ? [] : ['--state-dir', stateDirectory]),
    ...(socketPath === defaultSocket ? [] : ['--socket', socketPath]),
  ]
}

/**
 * Stops the agent that uses the state directory. Returns false if none is running. Throws `timeout`
 * if the agent does not exit.
 */
export async function stopDaemon(
  stateDirectory: string,
  clock: Clock,
  msMax = stopMsMax,
): Promise<boolean> {
  const pid = visiblePid(stateDirectory)
  rmSync(trialMarkOf(stateDirectory), { force: true })
  if (pid === undefined) return false
  process.kill(pid, 'SIGTERM')
  const deadlineMs = clock.steadyMs() + msMax
  while (daemonPid(stateDirectory) === pid) {
    if (clock.steadyMs() > deadlineMs) {
      const text = `the agent (process ${pid}) did not stop within ${msMax / 1000} seconds; kill it and run this command again`
      throw new CodedError('timeout', text)
    }
    await clock.sleep(50)
  }
  return true
}
