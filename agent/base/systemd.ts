// Asks systemd about its units, and keeps the agent from starting a Docker that an operator has stopped.
//
// After `systemctl stop docker`, docker.socket keeps listening, and any connection starts Docker again
// (systemd.socket(5)). This includes a connection that is made while Docker is still shutting down,
// because it waits in the socket's backlog. The agent therefore asks systemd before each connection.

import { realpath } from 'node:fs/promises'
import { CodedError } from '../../core/base/error.ts'
import { existsSync } from '../../net/linux/kernel-files.ts'
import { runProgram } from './child.ts'
import { systemClock } from './clock.ts'

/** Reports whether systemd is the running init system (see sd_booted(3)). */
export function hasSystemd(): boolean {
  return existsSync('/run/systemd/system')
}

/** A slow machine can take more than 5 s to answer a query during its shutdown. */
const stateMsMax = 15_000

export function systemctl(
  args: readonly string[],
  timeoutMs = stateMsMax,
): ReturnType<typeof runProgram> {
  return runProgram(['systemctl', ...args], { input: '', timeoutMs, isQuiet: true })
}

/**
 * How long each of systemd's answers is reused. A stop that begins within the time of `running` goes
 * unnoticed, so that time only covers a burst of connections.
 */
const reuseMs = { running: 100, stopped: 1_000, unknown: 1_000, unrelated: Infinity } as const
type DockerState = keyof typeof reuseMs
/** A request to the engine must not time out because systemd is busy. */
const showMsMax = 3_000

interface Watched {
  state?: Promise<DockerState>
  untilMs: number
  /** Until Docker has run, a connection may start it, because many machines enable only its socket. */
  hasRun: boolean
}

const sockets = new Map<string, Watched>()

/** Reports whether a connection to the socket would start a Docker that was stopped cleanly. */
export async function isDockerStopped(socketPath: string): Promise<boolean> {
  if (!hasSystemd()) return false
  const watched = sockets.get(socketPath) ?? { untilMs: -Infinity, hasRun: false }
  sockets.set(socketPath, watched)
  if (systemClock.steadyMs() >= watched.untilMs) {
    watched.untilMs = Infinity
    watched.state = readDockerState(socketPath).then((state) => {
      watched.untilMs = systemClock.steadyMs() + reuseMs[state]
      watched.hasRun ||= state === 'running'
      return state
    })
  }
  return (await watched.state) === 'stopped' && watched.hasRun
}

export const dockerStoppedText = 'Docker was stopped; start it with "systemctl start docker"'

/** Throws `unavailable` if `isDockerStopped` is true. */
export async function checkDockerNotStopped(socketPath: string): Promise<void> {
  if (!(await isDockerStopped(socketPath))) return
  throw new CodedError('unavailable', dockerStoppedText)
}

/**
 * Only docker.socket is considered, because the service of Podman's socket exits whenever it is idle.
 * A Docker that has crashed is `failed` or `activating`, and a connection may start it.
 */
async function readDockerState(socketPath: string): Promise<DockerState> {
  const units = ['docker.socket', 'docker.service']
  const { output, failure } = await systemctl(
    ['show', '--property=Listen,ActiveState', ...units],
    showMsMax,
  )
  const own = await realpath(socketPath).catch(() => undefined)
  if (failure !== undefined || own === undefined) return 'unknown'
  const paths = [...output.matchAll(/^Listen=(\/.*) \(Stream\)$/gm)].map(([, path = '']) =>
    realpath(path).catch(() => path),
  )
  if (!(await Promise.all(paths)).includes(own)) return 'unrelated'
  const [socket, service] = [...output.matchAll(/^ActiveState=(.*)$/gm)].map(([, state]) => state)
  // Without the socket unit, a connection starts nothing, and may reach a dockerd that runs by hand.
  if (socket !== 'active') return 'unknown'
  return service === 'inactive' || service === 'deactivating' ? 'stopped' : 'running'
}
