// Ensure daemon: how `agent init` gets a daemon to talk to. One that answers is used; else one is
// started, by the machine's init, so that the node is back after a reboot, and in the background where
// that is none that we know.

import { readFileSync } from 'node:fs'
import { dirname } from 'node:path'
import { CodedError } from '../../core/base/error.ts'
import { isExecutable } from '../../net/base/assets.ts'
import { parseHostPort } from '../base/addresses.ts'
import type { Clock } from '../base/clock.ts'
import { type DaemonConfig, formatDaemonFlags, parseDaemonConfig } from '../base/config.ts'
import { type DaemonFlag, defaultSocket, defaultStateDirectory } from '../base/daemon-flags.ts'
import { formatShellWords } from '../base/shell.ts'
import { isListening } from '../base/sockets.ts'
import { type BootService, bootService, removeBootService } from '../daemon/boot-service.ts'
import { logPathIn } from '../daemon/log-file.ts'
import { startInBackground } from '../daemon/service-unit.ts'
import { stopDaemon, stopMarkOf } from '../daemon/stop-daemon.ts'
import { startableProgram } from './selinux.ts'

export type DaemonFlagValues = Readonly<Partial<Record<DaemonFlag, string>>>

export interface EnsureDaemonOptions {
  readonly flags: DaemonFlagValues
  /** `--no-service`: in the background even where the machine's init could start it. */
  readonly isServiceWanted: boolean
  /** Throws for what the daemon would refuse to do once it runs: then none is started. */
  readonly check: (config: DaemonConfig) => Promise<void>
  readonly clock: Clock
  readonly say: (line: string) => void
}

/** Within it the init may start the service again and again. */
const startMsMax = 20_000
/** As long as its first process lives: on a small board that is busy, a start takes a minute. */
const slowStartMsMax = 300_000

/** The words that start this agent's daemon with these flags. */
export function daemonCommand(flags: DaemonFlagValues): readonly string[] {
  const self = isExecutable()
    ? [process.execPath]
    : [process.execPath, ...process.execArgv, process.argv[1] ?? '']
  return [...self, 'daemon', ...formatDaemonFlags(flags)]
}

/**
 * Makes sure that a daemon answers on the socket; true if it had to start one. Throws unavailable with the
 * end of its log if it does not come up.
 */
export async function ensureDaemon(options: EnsureDaemonOptions): Promise<boolean> {
  const { flags, clock, say } = options
  const socketPath = (flags.socket ?? defaultSocket).replace(/^unix:\/\//, '')
  if (await isListening(socketPath)) return false
  // A daemon keeps its flags, a service for good: nothing mistyped may get into them.
  await options.check(parseDaemonConfig(formatDaemonFlags(flags)))
  const command = daemonCommand(flags)
  const service = serviceFor(options)
  const logPath = logPathIn(flags['state-dir'] ?? defaultStateDirectory)
  let pid = 0
  if (typeof service === 'string') {
    pid = startInBackground(command, logPath)
    say(`Started the agent in the background (${service}); its log is ${logPath}.`)
    say(
      `It does not start again after a reboot: have what boots this machine run "${formatShellWords(command)}".`,
    )
  } else {
    const [program = '', ...words] = command
    const startable = isExecutable() ? startableProgram(program) : program
    if (startable !== program) {
      say(
        `Copied this file to ${startable}: SELinux lets systemd start no program in ${dirname(program)}.`,
      )
    }
    service.install({ command: [startable, ...words], logPath, markPath: stopMarkOf(socketPath) })
    say(`Started the agent as ${service.name}; it starts again at every boot.`)
  }
  const startedMs = clock.steadyMs()
  while (!(await isListening(socketPath))) {
    const ms = clock.steadyMs() - startedMs
    if (pid === 0 && typeof service !== 'string') pid = service.pid()
    const isDead = !isAlive(pid) && (typeof service === 'string' || ms > startMsMax)
    if (isDead || ms > slowStartMsMax) throw notStarted(socketPath, logPath, service)
    await clock.sleep(25 + ms / 20) // On a slow machine each look takes time from the start.
  }
  return true
}

/** Throws unavailable if a new node could not listen there. One that is a node already has its own address. */
export async function checkPort(listenOn: string, { stateDirectory }: DaemonConfig): Promise<void> {
  // With them comes the whole protocol between nodes, which a command needs for nothing else.
  const { hasIdentity } = await import('../keys/identity.ts')
  const { checkListening } = await import('../../net/cluster/listener.ts')
  if (!hasIdentity(stateDirectory)) await checkListening(parseHostPort(listenOn))
}

/** Takes back what ensureDaemon has done, for a machine that has not become a node after all. */
export async function dismissDaemon(options: EnsureDaemonOptions): Promise<void> {
  const { flags, clock, say } = options
  // One that it has not installed is another agent's.
  if (typeof serviceFor(options) !== 'string') removeBootService()
  await stopDaemon(flags['state-dir'] ?? defaultStateDirectory, clock)
  say('Stopped the agent again.')
}

/** Or why there is none. */
function serviceFor(options: EnsureDaemonOptions): BootService | string {
  if (!options.isServiceWanted) return '--no-service'
  if (process.getuid?.() !== 0) return 'only root installs a service'
  return bootService() ?? 'no init runs here that it knows'
}

function notStarted(
  socketPath: string,
  logPath: string,
  service: BootService | string,
): CodedError {
  const logLine = typeof service === 'string' ? undefined : service.logLine
  const where = logLine ?? `${logPath}:\n${tailOf(logPath)}`
  return new CodedError('unavailable', `the agent did not come up at ${socketPath}; see ${where}`)
}

function isAlive(pid: number): boolean {
  if (pid === 0) return false // It would mean our own group.
  try {
    process.kill(pid, 0)
    return true
  } catch {
    return false
  }
}

/** The last lines of a file, at most 2 KiB. */
function tailOf(path: string): string {
  try {
    return readFileSync(path, 'utf8').slice(-2_048).trimEnd()
  } catch {
    return '(no log)'
  }
}
