// Replaces this node's executable. The installed file changes last, so a rollback needs no working
// code in the new file:
//
//   old executable --begin: execve of agent.new--> on trial --confirm: rename--> installed
//        ^                                            |
//        |-- abandon: execve of the installed file ---|
//        '-- crash, alarm or power failure: the init system or the guardian starts the installed file

import { closeSync, constants } from 'node:fs'
import { access } from 'node:fs/promises'
import { defined } from '../../../core/base/defined.ts'
import { CodedError, reasonOf } from '../../../core/base/error.ts'
import type { Log } from '../../../core/base/log-record.ts'
import type { AgentBuild } from '../../../core/object/agent-file.ts'
import { terminateAfter } from '../../../net/linux/alarm.ts'
import { exists } from '../../base/async-files.ts'
import { bootId } from '../../base/boot-id.ts'
import type { Clock } from '../../base/clock.ts'
import { stateLevel } from '../../base/version.ts'
import { writeVolatile } from '../../base/volatile-file.ts'
import { takeCrash } from '../../storage/crash-record.ts'
import { realDisk as disk } from '../../storage/disk.ts'
import { replaceFile } from '../../storage/files.ts'
import type { Installation, Trial } from '../../upgrade/contracts.ts'
import { ownBuild } from '../../upgrade/files/own-file.ts'
import { allowSilence } from '../watchdog.ts'
import { type ExecutablePaths, executablePaths, trialMarkOf } from './executable-paths.ts'
import { guardianDelaySeconds, startGuardian } from './guardian.ts'
import type { TrialHandover } from './handover.ts'
import { installNewFile, isNewFileInstalled, prepareNewFile, tidyFiles } from './installed-files.ts'
import { factsOf, obstacleOf } from './obstacle.ts'
import type { Successor } from './replace-process.ts'
import {
  explainEnd,
  failed,
  loadRecord,
  noteLock,
  saveRecord,
  stoppedReason,
  type TrialRecord,
} from './trial-record.ts'

/** The time in which a new agent must reach a manager on a machine that starts it instantly. */
const reachSeconds = 20
/** The time from the first session until the trial must have been confirmed. */
const confirmSeconds = 120
/**
 * An agent that still responds ends its own trial this long before the alarm, which preserves its
 * sockets and its unlock key.
 */
const alarmMarginSeconds = 3

/**
 * Returns the time in which a new agent must reach a manager. A slow machine gets up to 20 times its last
 * start time, because that start may have had no cluster, no containers and no other work.
 */
export function reachSecondsAfter(startMs: number): number {
  const start = startMs / 1_000
  return Math.ceil(Math.max(reachSeconds + 5 * start, Math.min(20 * start, 240)))
}

export interface InstallationOptions {
  readonly stateDirectory: string
  /** Present if this process is on trial. */
  readonly handover: TrialHandover | undefined
  /** The time limit for the daemon's stop. */
  readonly stopSecondsMax: number
  /** Stops the daemon and executes the successor, unless the daemon is already stopping. */
  readonly replace: (successor: Successor) => void
  readonly hasUnlockKey: () => boolean
  readonly onConfirmed: () => void
  readonly clock: Clock
  readonly log: Log
}

export class LocalInstallation implements Installation {
  readonly installedPath: string
  readonly newPath: string
  readonly oldPath: string
  readonly build: AgentBuild
  readonly #options: InstallationOptions
  readonly #paths: ExecutablePaths
  /** The attempt that `trial` reports. */
  #record: TrialRecord | undefined
  /** The attempt that this process has begun for its successor. */
  #begun: TrialRecord | undefined
  #guardianFd: number | undefined
  #startMs: number | undefined
  #isEnding = false
  #cancelLimit: (() => void) | undefined
  /** The last queued operation. Operations run one at a time. */
  #last: Promise<unknown> = Promise.resolve()

  private constructor(options: InstallationOptions, build: AgentBuild) {
    this.#options = options
    this.build = build
    // During and after a trial, process.execPath names agent.new.
    this.#paths = executablePaths(options.handover?.installedPath ?? process.execPath)
    this.installedPath = this.#paths.installedPath
    this.newPath = this.#paths.newPath
    this.oldPath = this.#paths.oldPath
    this.#guardianFd = options.handover?.guardianFd
  }

  /**
   * Continues the trial of this process, or concludes the trial of a process that has ended. The
   * caller must hold the state directory's lock.
   */
  static async open(options: InstallationOptions): Promise<LocalInstallation> {
    const installation = new LocalInstallation(options, await ownBuild())
    if (options.handover === undefined) await installation.#conclude()
    else await installation.#continueTrial()
    return installation
  }

  get isOnTrial(): boolean {
    return this.#record?.state === 'running'
  }

  /** Covers the stop, a new agent that hangs, and the start of the old agent. */
  get restartMsMax(): number {
    const { stopSecondsMax } = this.#options
    return (stopSecondsMax + 2 * this.reachSeconds + guardianDelaySeconds) * 1_000
  }

  get reachSeconds(): number {
    return reachSecondsAfter(this.noteStarted())
  }

  /**
   * Returns how long this executable took to start. The first call decides, because a change of
   * `restartMsMax` would make the node open a new session.
   */
  noteStarted(): number {
    this.#startMs ??= process.uptime() * 1_000
    return this.#startMs
  }

  async obstacle(): Promise<string | undefined> {
    return obstacleOf(await factsOf(this.installedPath))
  }

  trial(): Trial | undefined {
    return this.#record
  }

  stateLevel(): number {
    const record = this.#record
    return record?.state === 'running' ? Math.min(stateLevel, record.installedLevel) : stateLevel
  }

  begin(attempt: Parameters<Installation['begin']>[0]): Promise<never> {
    return this.#replaceWith(async () => {
      if (this.isOnTrial) throw new CodedError('conflict', 'another executable is already on trial')
      try {
        return await this.#prepareTrial(attempt)
      } catch (error) {
        await this.#dismissGuardian()
        await this.#tidy(this.#paths, { isInstalled: false })
        throw error
      }
    })
  }

  noteSession(): void {
    if (!this.isOnTrial || this.#record?.wasUnconnected !== true) return
    const { log, clock } = this.#options
    void this.#inTurn(async () => {
      const record = this.#record
      if (this.#isEnding || record?.state !== 'running' || record.wasUnconnected !== true) return
      const seconds = confirmSeconds + this.reachSeconds - reachSeconds + alarmMarginSeconds
      terminateAfter(seconds)
      allowSilence(process.env['NOTIFY_SOCKET'], { seconds, log })
      const deadlineBootMs = Math.floor(clock.bootMs()) + seconds * 1_000
      this.#limitTrial(deadlineBootMs, 'did not stay connected to a manager')
      await this.#report({ ...record, wasUnconnected: false, deadlineBootMs })
    })
  }

  confirm(): Promise<void> {
    return this.#inTurn(async () => {
      const record = this.#record
      if (this.#isEnding || record?.state !== 'running') return
      await installNewFile(disk, this.#paths)
      terminateAfter(0)
      this.#cancelLimit?.()
      await this.#tidy(this.#paths, { isInstalled: true })
      await this.#report({ ...record, state: 'confirmed', wasUnconnected: false })
      await this.#dismissGuardian()
      this.#options.log('info', 'upgrade.installed', { version: record.file.version })
      this.#options.onConfirmed()
    })
  }

  abandon(reason: string): Promise<never> {
    return this.#replaceWith(async () => {
      const record = this.#record
      if (record?.state !== 'running') throw new CodedError('conflict', 'no executable is on trial')
      await this.#fail(failed(record, reason))
      return this.#installedFile()
    })
  }

  restart(): Promise<never> {
    return this.#replaceWith(async () => {
      try {
        await access(this.installedPath, constants.X_OK)
      } catch (error) {
        const text = `the agent cannot restart, because ${this.installedPath} is missing or not executable; put the file back`
        throw new CodedError('failed-precondition', text, { cause: error })
      }
      await this.#awaitDisk()
      await this.#interrupt()
      return this.#installedFile()
    })
  }

  /** Is called before the process exits on request, for which the new executable is not blamed. */
  close(): Promise<void> {
    this.#isEnding = true
    return this.#inTurn(async () => {
      await this.#interrupt()
      await this.#dismissGuardian()
    })
  }

  async #prepareTrial({
    id,
    file,
    receivedBytes,
    knownBugs = [],
  }: Parameters<Installation['begin']>[0]): Promise<Successor> {
    const { stateDirectory, stopSecondsMax, clock, log } = this.#options
    const { installedPath } = this
    const obstacle = await this.obstacle()
    if (obstacle !== undefined) throw new CodedError('failed-precondition', obstacle)
    await prepareNewFile(this.#paths, { file, timeoutMs: this.reachSeconds * 1_000 })
    const seconds = this.reachSeconds + alarmMarginSeconds
    const deadlineIn = (wait: number): number => Math.floor(clock.bootMs()) + wait * 1_000
    const record: TrialRecord = {
      id,
      file,
      receivedBytes,
      ...(knownBugs.length > 0 && { knownBugs }),
      state: 'running',
      wasUnconnected: true,
      installedPath,
      installedLevel: stateLevel,
      bootId: bootId(),
      deadlineBootMs: deadlineIn(stopSecondsMax + seconds),
      wasUnlocked: this.#options.hasUnlockKey(),
    }
    await writeVolatile(trialMarkOf(stateDirectory), '')
    this.#guardianFd = await startGuardian({ installedPath, stateDirectory })
    // Syncing the record also syncs the mark, which is in the same directory.
    await saveRecord(disk, stateDirectory, record)
    this.#begun = record
    log('info', 'upgrade.trial', { version: file.version, seconds })
    return {
      path: this.newPath,
      trial: { installedPath, ...defined({ guardianFd: this.#guardianFd }) },
      prepare: async () => {
        await this.#save({ ...record, deadlineBootMs: deadlineIn(seconds) })
        return seconds
      },
      onRefused: async (reason) => {
        await this.#fail(failed(record, `the new executable could not be started: ${reason}`))
        return this.#installedFile()
      },
    }
  }

  /** The guardian stays until the daemon has stopped, because that may hang too. */
  #installedFile(): Successor {
    const prepare = async (): Promise<undefined> => void (await this.#dismissGuardian())
    return { path: this.installedPath, prepare }
  }

  async #continueTrial(): Promise<void> {
    const record = await loadRecord(disk, this.#options.stateDirectory)
    if (record?.state !== 'running') {
      throw new CodedError('damaged-data', 'the record of the upgrade is missing')
    }
    this.#record = record
    this.#limitTrial(record.deadlineBootMs, 'did not reach a manager in time')
  }

  #limitTrial(deadlineBootMs: number, problem: string): void {
    const { stopSecondsMax: seconds, clock, log } = this.#options
    this.#cancelLimit?.()
    const ms = deadlineBootMs - alarmMarginSeconds * 1_000 - clock.bootMs()
    this.#cancelLimit = clock.after(Math.max(0, ms), () => {
      // On a slow machine, the alarm would end the process before it has recorded the reason.
      terminateAfter(seconds)
      allowSilence(process.env['NOTIFY_SOCKET'], { seconds, log })
      this.abandon(`the new agent ${problem}`).catch((error: unknown) =>
        log('debug', 'upgrade.not-abandoned', { error: reasonOf(error) }),
      )
    })
  }

  async #conclude(): Promise<void> {
    const { stateDirectory, clock, log } = this.#options
    const record = await loadRecord(disk, stateDirectory).catch((error: unknown) => {
      log('warn', 'upgrade.record-unreadable', { error: reasonOf(error) })
      return undefined
    })
    this.#record = record
    const wasStopped = !(await exists(trialMarkOf(stateDirectory)))
    if (record?.state === 'running') {
      const paths = executablePaths(record.installedPath)
      if (await isNewFileInstalled(paths, record.file)) {
        await this.#tidy(paths, { isInstalled: true })
        await this.#report({ ...record, state: 'confirmed', wasUnconnected: false })
      } else {
        const ended = explainEnd(record, {
          bootId: bootId(),
          startBootMs: clock.bootMs() - process.uptime() * 1_000,
          crash: takeCrash(stateDirectory),
          wasStopped,
        })
        await this.#fail(noteLock(ended))
      }
    }
    if (!wasStopped) await this.#dismissGuardian()
  }

  async #interrupt(): Promise<void> {
    const record = this.#begun ?? this.#record
    if (record?.state !== 'running') return
    await this.#fail({ ...failed(record, stoppedReason), wasInterrupted: true })
  }

  async #fail(record: TrialRecord): Promise<void> {
    const { file, reason } = record
    this.#options.log('warn', 'upgrade.rolled-back', { version: file.version, reason })
    this.#cancelLimit?.()
    this.#begun = undefined
    await this.#tidy(executablePaths(record.installedPath), { isInstalled: false })
    await this.#report(record)
  }

  async #report(record: TrialRecord): Promise<void> {
    await this.#save(record)
    this.#record = record
  }

  /** A failure is only logged, because the next start derives the result from the files. */
  async #save(record: TrialRecord): Promise<void> {
    const { stateDirectory, log } = this.#options
    await saveRecord(disk, stateDirectory, record).catch((error: unknown) =>
      log('warn', 'upgrade.record-not-stored', { error: reasonOf(error) }),
    )
  }

  async #tidy(paths: ExecutablePaths, result: { readonly isInstalled: boolean }): Promise<void> {
    await tidyFiles(disk, paths, result).catch((error: unknown) =>
      this.#options.log('warn', 'upgrade.files-not-removed', { error: reasonOf(error) }),
    )
  }

  /** The next agent could not start while the disk stalls, so this one serves until a write completes. */
  async #awaitDisk(): Promise<void> {
    const path = `${this.#options.stateDirectory}/restart-probe`
    await replaceFile(disk, path, new Uint8Array(0)).catch(() => undefined)
    await disk.remove(path).catch(() => undefined)
  }

  async #dismissGuardian(): Promise<void> {
    try {
      await disk.remove(trialMarkOf(this.#options.stateDirectory))
    } catch (error) {
      this.#options.log('warn', 'upgrade.files-not-removed', { error: reasonOf(error) })
    }
    if (this.#guardianFd !== undefined) closeSync(this.#guardianFd)
    this.#guardianFd = undefined
  }

  /** If the agent is already stopping, `choose` is not called. Only `choose` can reject. */
  async #replaceWith(choose: () => Promise<Successor>): Promise<never> {
    await this.#inTurn(async () => {
      if (this.#isEnding) return
      const successor = await choose()
      this.#isEnding = true
      this.#options.replace(successor)
    })
    return new Promise<never>(() => undefined)
  }

  #inTurn<T>(act: () => Promise<T>): Promise<T> {
    const done = this.#last.then(act)
    this.#last = done.catch(() => undefined)
    return done
  }
}
