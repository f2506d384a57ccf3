// Makes sure that a daemon is running for `agent init`, `join` and `restore`. A running daemon is
// used as it is. Otherwise the daemon is installed as a service, so that it starts again after a
// reboot. Without a supported init system, it is started in the background.

import { existsSync, readFileSync } from 'node:fs'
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
import { isAlive, isServiceTaken } from '../daemon/find-daemon.ts'
import { logPathIn } from '../daemon/log-file.ts'
import { exemptFromRestarts } from '../daemon/needrestart.ts'
import { stopMarkOf } from '../daemon/own-service.ts'
import { saveStartFlags } from '../daemon/start-flags.ts'
import { stopDaemon } from '../daemon/stop-daemon.ts'
import { startInBackground } from '../daemon/unit-installer.ts'
import { startableProgram } from './selinux.ts'

export type DaemonFlagValues = Readonly<Partial<Record<DaemonFlag, string>>>

export interface EnsureDaemonOptions {
  readonly flags: DaemonFlagValues
  /**
   * This is false with `--no-service`, which starts the daemon in the background even if an init
   * system is available.
   */
  readonly isServiceWanted: boolean
  /** Throws if the daemon would reject the command. In that case, no daemon is started. */
  readonly check: (config: DaemonConfig) => Promise<void>
  readonly clock: Clock
  readonly say: (line: string) => void
}

/**
 * During this initial period, an exit of the daemon does not count as a failure, because the init
 * system may restart the daemon.
 */
const startMsMax = 20_000
/**
 * The time limit for the daemon's startup. It applies only while the original daemon process is
 * still alive. Starting can take a minute on a busy single-board computer.
 */
const slowStartMsMax = 300_000

/** Returns the command line that starts the daemon with the given flags. */
export function daemonCommand(flags: DaemonFlagValues): readonly string[] {
  const self = isExecutable()
    ? [process.execPath]
    : [process.execPath, ...process.execArgv, process.argv[1] ?? '']
  return [...self, 'daemon', ...formatDaemonFlags(flags)]
}

/** Works like `daemonCommand`, but first copies the executable if a service could not start it. */
export function startableCommand(
  flags: DaemonFlagValues,
  say: (line: string) => void,
): readonly string[] {
  const [program = '', ...words] = daemonCommand(flags)
  const startable = isExecutable() ? startableProgram(program) : program
  if (startable !== program) {
    say(
      `Copied this executable to ${startable}, because SELinux does not let systemd start programs in ${dirname(program)}.`,
    )
  }
  return [startable, ...words]
}

/**
 * Starts a daemon unless one is listening on the socket, and reports whether it started one. If the
 * daemon does not start, throws `unavailable` with the last lines of its log.
 */
export async function ensureDaemon(options: EnsureDaemonOptions): Promise<boolean> {
  const { flags, clock, say } = options
  const socketPath = (flags.socket ?? defaultSocket).replace(/^unix:\/\//, '')
  if (await isListening(socketPath)) {
    const named = flags['state-dir']
    if (named !== undefined && !existsSync(named)) {
      say(
        `WARNING: --state-dir ${named} has no effect, because an agent is running at ${socketPath}.`,
      )
    }
    return false
  }
  // Validate the flags first. Otherwise a mistyped flag would be written permanently into the
  // service definition.
  await options.check(parseDaemonConfig(formatDaemonFlags(flags)))
  const command = daemonCommand(flags)
  const service = serviceFor(options)
  const stateDirectory = flags['state-dir'] ?? defaultStateDirectory
  const logPath = logPathIn(stateDirectory)
  let pid = 0
  if (typeof service === 'string') {
    pid = startInBackground(command, logPath)
    say(`Started the agent in the background (${service}). It logs to ${logPath}.`)
    say(
      `The agent will not start again after a reboot. To start it at boot, make your init system run "${formatShellWords(command)}".`,
    )
  } else {
    const startable = startableCommand(flags, say)
    // After a failure, the agent tries again and logs the reason.
    await exemptFromRestarts().catch(() => undefined)
    service.install({ command: startable, logPath, markPath: stopMarkOf(socketPath) })
    say(`Started the agent as ${service.name}; it starts automatically at boot.`)
  }
  const isBackground = typeof service === 'string'
  await awaitDaemon(isBackground ? pid : service, { socketPath, logPath, clock })
  await saveStartFlags(stateDirectory, isBackground ? formatDaemonFlags(flags) : undefined)
  return true
}

/**
 * Waits until the daemon listens. `runner` is its service, or its process ID if it has no service.
 * Throws `unavailable` with the last lines of its log.
 */
export async function awaitDaemon(
  runner: BootService | number,
  { socketPath, logPath, clock }: { socketPath: string; logPath: string; clock: Clock },
): Promise<void> {
  const service = typeof runner === 'number' ? undefined : runner
  let pid = typeof runner === 'number' ? runner : 0
  const startedMs = clock.steadyMs()
  while (!(await isListening(socketPath))) {
    const ms = clock.steadyMs() - startedMs
    if (pid === 0 && service !== undefined) pid = service.pid()
    const isDead = !isAlive(pid) && (service === undefined || ms > startMsMax)
    if (isDead || ms > slowStartMsMax) {
      const where = service?.logLine ?? `${logPath}:\n${tailOf(logPath)}`
      const text = `the agent did not start listening on ${socketPath}; see ${where}`
      throw new CodedError('unavailable', text)
    }
    // The polling interval grows over time, because frequent polling would delay the daemon's
    // startup on a slow machine.
    await clock.sleep(25 + ms / 20)
  }
}

/**
 * Throws `unavailable` if a new node would be unable to listen on the address. The check is skipped
 * for an existing node, because that node uses its stored address.
 */
export async function checkPort(listenOn: string, { stateDirectory }: DaemonConfig): Promise<void> {
  // These modules are imported lazily because they load the whole cluster protocol, which commands
  // do not otherwise need.
  const { hasIdentity } = await import('../keys/identity.ts')
  const { checkListening } = await import('../../net/cluster/listener.ts')
  if (!(await hasIdentity(stateDirectory))) await checkListening(parseHostPort(listenOn))
}

/** Undoes `ensureDaemon` after `init`, `join` or `restore` has failed. */
export async function undoEnsureDaemon(options: EnsureDaemonOptions): Promise<void> {
  const { flags, clock, say } = options
  // Remove the boot service only if this command installed it. Any other service belongs to another
  // agent.
  if (typeof serviceFor(options) !== 'string') await removeBootService()
  await stopDaemon(flags['state-dir'] ?? defaultStateDirectory, clock)
  say('Stopped the agent that this command started.')
}

/**
 * Returns the service that will run the daemon, or a string that explains why no service is used.
 */
function serviceFor(options: EnsureDaemonOptions): BootService | string {
  if (!options.isServiceWanted) return '--no-service'
  if (process.getuid?.() !== 0) return 'only root can install a service'
  const service = bootService()
  if (service === undefined) return 'no supported init system was found'
  const stateDirectory = options.flags['state-dir'] ?? defaultStateDirectory
  return isServiceTaken(stateDirectory) ? 'the service runs another agent' : service
}

/** Returns the last 2 KiB of a file. */
function tailOf(path: string): string {
  try {
    return readFileSync(path, 'utf8').slice(-2_048).trimEnd()
  } catch {
    return '(no log)'
  }
}
