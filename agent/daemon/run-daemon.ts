// Implements `agent daemon`, which runs in the foreground until it receives a signal or hits a
// fatal error. For an upgrade or a restart, the daemon stops and another executable takes over the
// process.

import { closeSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { defined } from '../../core/base/defined.ts'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { shutdownGraceSecondsMax } from '../../core/object/defaults.ts'
import { terminateAfter } from '../../net/linux/alarm.ts'
import { lockForWriting } from '../../net/linux/execute.ts'
import { preferThisThread } from '../../net/linux/thread-priority.ts'
import { hasErrno } from '../../net/native/ffi.ts'
import { exists } from '../base/async-files.ts'
import { systemClock } from '../base/clock.ts'
import { parseDaemonConfig } from '../base/config.ts'
import { forbidCoreDumps } from '../base/core-dump.ts'
import { makeDirectory } from '../base/directories.ts'
import { limitHeapGrowth, omitBaselineCode } from '../base/heap-flags.ts'
import { createLog } from '../base/log.ts'
import { discountCpu, isShortOfMemory, ownCpuMs } from '../base/memory.ts'
import { findReadOnly } from '../base/read-only-disk.ts'
import { createRecentLog } from '../base/recent-log.ts'
import { isSmallMachine, preferMemoryToSpeed } from '../base/small-machine.ts'
import { existsSync, reportBlockingCalls, writeFileSync } from '../base/startup-files.ts'
import { finishVolatileWrites, removeIfPossible, writeVolatile } from '../base/volatile-file.ts'
import { recordCrash } from '../storage/crash-record.ts'
import { makeStateDirectory } from '../storage/foreign-files.ts'
import { type DirectoryLock, lockDirectory, lockPathOf } from '../storage/lock.ts'
import { keepTemporaryFilesIn } from '../storage/temporary-files.ts'
import { endAllTraffic } from '../traffic/mailbox.ts'
import type { Fate } from '../traffic/messages.ts'
import { type Daemon, type DaemonOptions, startDaemon } from './daemon.ts'
import { logPathIn, openLogFile } from './log-file.ts'
import { exemptFromRestarts } from './needrestart.ts'
import { isBootService, isMachineStopping, renewUnit, stopMarkOf } from './own-service.ts'
import { type Handover, takeHandover } from './replace/handover.ts'
import { LocalInstallation } from './replace/installation.ts'
import { replaceProcess, type Successor } from './replace/replace-process.ts'
import { restartWhenWritable } from './restart/when-writable.ts'
import { extendStopTimeout, startWatchdog } from './watchdog.ts'

/**
 * The PID file exists for scripts and for the uninstall command of older agents. This version finds
 * the daemon through the daemon's file lock instead.
 */
const pidFileName = 'agent.pid'

/**
 * The time limits for an orderly stop, after which the agent exits anyway. That loses no data,
 * because the state on disk survives a crash at any moment. A machine shutdown also has to stop the
 * containers.
 */
const closeSecondsMax = { restart: 10, shutdown: shutdownGraceSecondsMax + 14 } as const
/** The kernel ends the process if it still has not exited this long after the time limit. */
const exitSecondsMax = 4
/** How long the process may keep running after the daemon has stopped. */
const lingerMs = 1_000

/**
 * Runs the daemon. Returns the exit code: 0 after SIGTERM or SIGINT, 125 for invalid flags, or 1 if
 * startup fails.
 */
export async function runDaemon(args: readonly string[]): Promise<number> {
  const config = readConfig(args)
  if (typeof config === 'string') {
    process.stderr.write(`${config}\n`)
    return 125
  }
  // Set the process name. Otherwise top, ps and pgrep would show Node's thread name, MainThread.
  writeFileSync('/proc/self/comm', 'agent')
  // The starts of containers can occupy libuv's default of four threads, which Raft needs too.
  process.env['UV_THREADPOOL_SIZE'] ??= '8'
  // A full disk or a closed log collector must not crash the node.
  process.stderr.on('error', () => undefined)
  forbidCoreDumps()
  preferThisThread()
  limitHeapGrowth()
  // A small machine needs the baseline compiler, because it does without the others.
  if (isSmallMachine()) preferMemoryToSpeed()
  else omitBaselineCode()
  const recentLog = createRecentLog()
  const logFile = openLogFile({ path: logPathIn(config.stateDirectory), fd: 2 })
  const log = createLog({
    level: config.logLevel,
    format: config.logFormat,
    write: (line) => {
      if (logFile === undefined) process.stderr.write(line.text)
      else logFile.write(line.text)
      recentLog.take(line)
    },
    nowMs: systemClock.nowMs,
  })
  // While the daemon serves, its main thread does not wait for a disk.
  const setServing = (isServing: boolean): void => {
    const report = (path: string): void => log('warn', 'disk.blocking-call', { path })
    reportBlockingCalls(isServing ? report : undefined)
    logFile?.setBlocking(!isServing)
  }
  const ending = Promise.withResolvers<Successor | undefined>()
  const stop = new AbortController()
  stop.signal.addEventListener('abort', () => ending.resolve(undefined))
  const onFatal = (error: unknown): void => {
    // The process state can no longer be trusted, so exit without an orderly shutdown.
    terminateAfter(exitSecondsMax)
    setServing(false)
    log('error', 'agent.fatal', { error: describe(error) })
    recordCrash(config.stateDirectory, error)
    process.exit(1)
  }
  process.on('uncaughtException', onFatal)
  process.on('unhandledRejection', onFatal)
  process.once('SIGTERM', () => stop.abort())
  process.once('SIGINT', () => stop.abort())
  try {
    await serve(
      { config, clock: systemClock, log, recentLog, onFatal },
      { ending, stop, setServing },
    )
    return exitSoon(0)
  } catch (error) {
    setServing(false)
    log('error', 'agent.failed', { error: describe(error) })
    terminateAfter(exitSecondsMax)
    return exitSoon(1)
  }
}

/** Runs the daemon until it is stopped. Does not return if another executable replaces it. */
async function serve(
  options: DaemonOptions,
  {
    ending,
    stop,
    setServing,
  }: {
    /** Resolves when the daemon must stop, with the executable that replaces it, if any. */
    readonly ending: PromiseWithResolvers<Successor | undefined>
    readonly stop: AbortController
    readonly setServing: (isServing: boolean) => void
  },
): Promise<void> {
  const { config, clock, log } = options
  const { stateDirectory } = config
  const handover = takeHandover(log)
  discountCpu(handover?.cpuMs ?? 0)
  const mayBeReadOnly = existsSync(lockPathOf(stateDirectory))
  makeStateDirectory(stateDirectory, mayBeReadOnly)
  makeDirectory({ path: dirname(config.socketPath), flag: 'socket', mode: 0o755 })
  const isReadOnly = () => findReadOnly([stateDirectory]) !== undefined
  const wasReadOnly = isReadOnly()
  const lock = await holdLock(stateDirectory, handover)
  keepTemporaryFilesIn(stateDirectory)
  let daemon: Daemon | undefined
  const confirmed = Promise.withResolvers<void>()
  const installation = await LocalInstallation.open({
    stateDirectory,
    handover: handover?.trial,
    stopSecondsMax: closeSecondsMax.restart,
    replace: ending.resolve,
    hasUnlockKey: () => daemon?.unlockKey() !== undefined,
    onConfirmed: confirmed.resolve,
    clock,
    log,
  })
  try {
    daemon = await startDaemon({
      ...options,
      installation,
      ...defined({ unlockKey: handover?.unlockKey }),
    })
  } catch (error) {
    if (installation.isOnTrial) recordCrash(stateDirectory, error)
    throw error
  }
  installation.noteStarted()
  setServing(true)
  if (wasReadOnly || isReadOnly()) {
    const restart = async (): Promise<void> =>
      (await import('./restart/plain-restart.ts')).beginRestart(installation, log)
    restartWhenWritable({ isReadOnly, restart, clock, log })
  }
  const pidPath = join(stateDirectory, pidFileName)
  void writePidFile(pidPath, log)
  const startCpuMs = ownCpuMs()
  let stopWatchdog = (): void => undefined
  const settle = (): void => {
    const { NOTIFY_SOCKET: socketPath, WATCHDOG_USEC: watchdogUsec } = process.env
    stopWatchdog = startWatchdog({
      socketPath,
      watchdogUsec,
      startCpuMs,
      isShortOfMemory,
      clock,
      log,
    })
    void renew(log)
  }
  // During a trial, the alarm replaces the watchdog, and the unit must suit the old executable.
  if (installation.isOnTrial) void confirmed.promise.then(settle)
  else settle()

  const successor = await ending.promise
  const findFate = async (): Promise<Fate> => {
    const { fateFor } = await import('./restart/plain-restart.ts')
    return fateFor({ successor, installation, socketPath: config.socketPath })
  }
  if (successor === undefined) {
    const isMachineEnding =
      (await exists(stopMarkOf(config.socketPath))) || (await isMachineStopping())
    const fate = isMachineEnding ? 'end' : await findFate()
    const willReturn = async (): Promise<boolean> =>
      (await import('./restart/plain-restart.ts')).willReturn(config.socketPath)
    const closing = closeInTime(daemon, {
      isMachineStopping: isMachineEnding,
      fate,
      willReturn,
      log,
    })
    await Promise.all([installation.close(), closing])
    setServing(false)
  } else {
    await closeInTime(daemon, {
      isMachineStopping: false,
      fate: await findFate(),
      // A slow machine needs time to reach execve, and a kill would fail its upgrade.
      exitSeconds: installation.reachSeconds,
      log,
    })
    setServing(false)
    stopWatchdog()
    await replaceProcess(successor, {
      stateDirectory,
      unlockKey: daemon.unlockKey(),
      signal: stop.signal,
      clock,
      log,
    })
    await installation.close()
    await endAllTraffic(config, clock)
  }
  await removeIfPossible(pidPath)
  lock.release()
}

/** Locks the state directory, unless the previous executable of this process has left it locked. */
async function holdLock(directory: string, handover: Handover | undefined): Promise<DirectoryLock> {
  const fds = handover?.lockFds ?? []
  if (fds.length === 0) return lockDirectory(directory)
  const release = (): void => {
    for (const fd of fds) closeSync(fd)
  }
  try {
    // Linux before 5.11 can drop the lock when a process with several threads calls execve.
    for (const fd of fds) lockForWriting(fd)
    return { release }
  } catch (error) {
    // The file was opened on a read-only disk.
    if (!hasErrno(error, 'EBADF')) throw error
    release()
    return lockDirectory(directory)
  }
}

/** A failure is only logged, because a full disk must not keep the agent from running. */
async function writePidFile(path: string, log: Log): Promise<void> {
  try {
    await writeVolatile(path, String(process.pid))
  } catch (error) {
    await removeIfPossible(path).catch(() => undefined)
    log('warn', 'agent.pid-not-stored', { error: reasonOf(error) })
  }
}

/**
 * Lets work that is under way finish, such as writing a file, and then ends the process. The event
 * loop might never become empty, for example while a command in a container has open streams.
 */
function exitSoon(code: number): number {
  systemClock.after(lingerMs, () => process.exit(code))
  return code
}

type CloseOptions = NonNullable<Parameters<Daemon['close']>[0]> & {
  /** Replaces `exitSecondsMax`. */
  readonly exitSeconds?: number
  readonly log: Log
}

/** Closes the daemon, but does not wait for it beyond the time limit. */
async function closeInTime(
  daemon: Daemon,
  { log, exitSeconds = exitSecondsMax, ...why }: CloseOptions,
): Promise<void> {
  const seconds = closeSecondsMax[why.isMachineStopping ? 'shutdown' : 'restart']
  terminateAfter(seconds + exitSeconds)
  extendStopTimeout(process.env['NOTIFY_SOCKET'], { seconds: seconds + 2 * exitSecondsMax, log })
  const late = Promise.withResolvers<void>()
  const cancel = systemClock.after(seconds * 1_000, () => {
    log('warn', 'agent.stop-timed-out', { seconds })
    late.resolve()
  })
  await Promise.race([daemon.close(why).then(finishVolatileWrites), late.promise]).finally(cancel)
}

/**
 * Updates the files of a service that an earlier release has installed. A failure is only logged,
 * because the service still works.
 */
async function renew(log: Log): Promise<void> {
  try {
    if (isBootService()) await exemptFromRestarts()
  } catch (error) {
    log('warn', 'needrestart.not-configured', { error: reasonOf(error) })
  }
  try {
    if (await renewUnit()) log('info', 'unit.renewed', {})
  } catch (error) {
    log('warn', 'unit.not-renewed', { error: describe(error) })
  }
}

function readConfig(args: readonly string[]): ReturnType<typeof parseDaemonConfig> | string {
  try {
    return parseDaemonConfig(args)
  } catch (error) {
    if (error instanceof CodedError) return error.message
    throw error
  }
}

function describe(error: unknown): string {
  if (error instanceof CodedError) return error.message
  return error instanceof Error ? (error.stack ?? error.message) : reasonOf(error)
}
