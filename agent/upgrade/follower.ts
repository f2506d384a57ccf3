// Carries out the leader's orders for this node's turn in an upgrade (core/object/upgrade.ts).
//
//   in the old agent:  get the file --> report `ready` --> wait for the step `restart` --> begin
//   in the new agent:  open a session --> wait for the step `hold` --> stay healthy --> confirm
//
// The follower keeps nothing on disk. If the agent restarts before the trial, the leader repeats the
// order and the follower starts again. The installation records everything from the trial onward.

import { rm } from 'node:fs/promises'
import { defined } from '../../core/base/defined.ts'
import { hasCode, reasonOf } from '../../core/base/error.ts'
import { limits } from '../../core/base/limits.ts'
import type { Log } from '../../core/base/log-record.ts'
import { hourMs } from '../../core/base/time.ts'
import {
  type AttemptReport,
  trialMsMax,
  type UpgradeOrder,
  withdrawnReason,
} from '../../core/object/upgrade.ts'
import { Backoff } from '../../net/base/backoff.ts'
import type { Clock } from '../base/clock.ts'
import type { Installation, Trial } from './contracts.ts'
import type { AgentFiles } from './files/agent-files.ts'
import { copyPrevious, describeInstalled, isRunning } from './local-executables.ts'

export interface FollowerOptions {
  readonly installation: Installation
  readonly files: Pick<AgentFiles, 'fetch' | 'discard'>
  readonly hasSession: () => boolean
  /** Returns the reason why the node is not doing its work, apart from a missing session. */
  readonly fault: () => string | undefined
  /** Returns the reason why a traffic process of this agent has failed, if one has. */
  readonly trafficFailure?: () => string | undefined
  /** Returns the subject and the error of each bug that this agent has contained since it started. */
  readonly ownBugs: () => ReadonlyMap<string, string>
  /** Returns the subjects of the bugs that the nodes report, as far as this node knows them. */
  readonly clusterBugs: () => readonly string[]
  /** Called when the node's report has changed. */
  readonly onChange: () => void
  readonly clock: Pick<Clock, 'steadyMs' | 'sleep' | 'after' | 'randomBytes'>
  readonly log: Log
  /** Receives the exception that has ended the follower's work. */
  readonly fail: (error: unknown) => void
}

const pollMs = 100
const backoffLimits = { firstMs: 2_000, maxMs: 15_000 }
/** Each report opens a new session, so the reports of a long transfer become less frequent. */
const progressMs = { first: 3_000, most: 60_000 }
/** The follower ends a trial this long before the alarm would, so that it can record the reason. */
const alarmMarginMs = 10_000
/** A node on a bad link may lose its turn many times, so a partial file is kept for this long. */
const leftoverMs = hourMs

export class UpgradeFollower {
  readonly #options: FollowerOptions
  readonly #closing = new AbortController()
  #order: UpgradeOrder | undefined
  #hasHeardLeader = false
  #attempt: AttemptReport | undefined
  #turn = new AbortController()
  /** The end of all work on the new file. Only one piece of work runs at a time. */
  #work: Promise<void> = Promise.resolve()
  #cancelCleanUp: (() => void) | undefined

  constructor(options: FollowerOptions) {
    this.#options = options
  }

  /** The attempt that this process is preparing. It is absent if the last attempt was a trial. */
  get attempt(): AttemptReport | undefined {
    return this.#attempt
  }

  /** Takes the leader's current order, or undefined if this node does not have the turn. */
  follow(order: UpgradeOrder | undefined): void {
    const { installation, clock, fail } = this.#options
    const isSame = order?.id === this.#order?.id
    this.#order = order
    this.#hasHeardLeader = true
    const trial = installation.trial()
    if (isSame || trial?.state === 'running') return
    this.#turn.abort()
    this.#cancelCleanUp?.()
    const queue = (work: () => Promise<void>): void => {
      this.#work = this.#work.then(work).catch(fail)
    }
    if (order === undefined) {
      this.#cancelCleanUp = clock.after(leftoverMs, () => queue(() => this.#cleanUp()))
    } else if (order.id !== trial?.id) {
      const turn = new AbortController()
      this.#turn = turn
      queue(() => this.#takeTurn(order, turn.signal))
    }
  }

  /** In the new agent, decides whether the trial is confirmed or abandoned. */
  watchTrial(): void {
    const { installation, fail } = this.#options
    const trial = installation.trial()
    if (trial === undefined) return
    this.#finishTrial(trial).catch((error: unknown) => {
      // The installation rejects with `unavailable` if the agent is already stopping.
      if (!this.#closing.signal.aborted && !hasCode(error, 'unavailable')) fail(error)
    })
  }

  /** Does not wait, because beginning or abandoning a trial closes the node from within. */
  close(): void {
    this.#closing.abort()
    this.#turn.abort()
    this.#cancelCleanUp?.()
  }

  async #takeTurn(order: UpgradeOrder, signal: AbortSignal): Promise<void> {
    const { installation, ownBugs, clusterBugs, clock, log } = this.#options
    const { id, file } = order
    try {
      signal.throwIfAborted()
      const installed = await describeInstalled(installation)
      if (installed?.sha256 === file.sha256 && (await isRunning(file))) {
        return this.#report({ id, state: 'done', receivedBytes: 0 })
      }
      const reason = await installation.obstacle()
      if (reason !== undefined)
        return this.#report({ id, state: 'unable', receivedBytes: 0, reason })
      if (order.isRollback) await copyPrevious(installation, file)
      const receivedBytes = order.isRollback ? 0 : await this.#download(order, signal)
      signal.throwIfAborted()
      this.#report({ id, state: 'ready', receivedBytes, ...defined({ installed }) })
      while (this.#order?.step !== 'restart') await clock.sleep(pollMs, signal)
      signal.throwIfAborted()
      // A bug that only the leader has met so far is not new when this manager leads on trial.
      const knownBugs = [...new Set([...ownBugs().keys(), ...clusterBugs()])].slice(
        0,
        limits.knownBugsMax,
      )
      await installation.begin({ id, file, receivedBytes, knownBugs })
    } catch (error) {
      if (signal.aborted) return
      const reason = reasonOf(error)
      log('warn', 'upgrade.not-started', { version: file.version, reason })
      await this.#cleanUp()
      this.#report({ id, state: 'failed', receivedBytes: 0, reason })
    }
  }

  /** Returns the number of bytes received. It keeps trying while no manager is reachable. */
  async #download({ id, file }: UpgradeOrder, signal: AbortSignal): Promise<number> {
    const { installation, files, clock, log } = this.#options
    const { newPath: path, installedPath: basePath } = installation
    let intervalMs = progressMs.first
    let reportAtMs = clock.steadyMs() + intervalMs
    let receivedBytes = 0
    const backoff = new Backoff(backoffLimits, clock)
    for (let tries = 0; ; tries++) {
      const earlierBytes = receivedBytes
      const onProgress = (bytes: number): void => {
        receivedBytes = earlierBytes + bytes
        if (clock.steadyMs() < reportAtMs) return
        intervalMs = Math.min(progressMs.most, intervalMs * 2)
        reportAtMs = clock.steadyMs() + intervalMs
        this.#report({ id, state: 'fetching', receivedBytes })
      }
      try {
        const result = await files.fetch({ file, path, basePath, onProgress, signal })
        return earlierBytes + result.receivedBytes
      } catch (error) {
        if (signal.aborted || !hasCode(error, 'unavailable', 'timeout')) throw error
        if (tries === 0) log('info', 'upgrade.transfer-interrupted', { reason: error.message })
        await clock.sleep(backoff.nextMs(), signal)
      }
    }
  }

  async #finishTrial(trial: Trial): Promise<void> {
    const { installation, hasSession, onChange, clock } = this.#options
    while (!hasSession()) await clock.sleep(pollMs, this.#closing.signal)
    installation.noteSession()
    const failure = await this.#monitor(trial)
    await (failure === undefined ? installation.confirm() : installation.abandon(failure))
    onChange()
  }

  /**
   * Waits until the agent has been healthy for the monitoring period, or returns the reason why it
   * was not. A gap does not restart the period, because an election also interrupts the session.
   */
  async #monitor({ id, knownBugs = [] }: Trial): Promise<string | undefined> {
    const { hasSession, fault, ownBugs, clock } = this.#options
    const endMs = clock.steadyMs() + trialMsMax - alarmMarginMs
    let problem = 'the leader did not let it finish the trial'
    for (let healthyMs = 0; clock.steadyMs() < endMs; ) {
      await clock.sleep(pollMs, this.#closing.signal)
      const order = this.#order
      if (this.#hasHeardLeader && order?.id !== id) return withdrawnReason
      // A rollback must succeed, because the operator may be escaping from a worse bug.
      const bug = [...ownBugs()].find(([subject]) => !knownBugs.includes(subject))
      if (bug !== undefined && order?.isRollback === false) {
        return `the new agent did not pass its trial, because it has a bug that affects ${bug.join(': ')}`
      }
      const failure = this.#options.trafficFailure?.()
      if (failure !== undefined && order?.isRollback === false) {
        return `the new agent did not pass its trial, because its traffic process failed: ${failure}`
      }
      const found = hasSession() ? fault() : 'it lost its session with the managers'
      if (found !== undefined) problem = found
      else if (order?.step === 'lead') problem = 'it did not become the leader'
      else if (order?.step === 'hold') healthyMs += pollMs
      if (found === undefined && order?.step === 'hold' && healthyMs >= order.monitorMs) {
        return undefined
      }
    }
    return `the new agent did not pass its trial, because ${problem}`
  }

  #report(attempt: AttemptReport): void {
    this.#attempt = attempt
    this.#options.onChange()
  }

  async #cleanUp(): Promise<void> {
    const { installation, files } = this.#options
    await Promise.allSettled([rm(installation.newPath), files.discard(installation.newPath)])
  }
}
