// The checkers of the simulation with wrong clocks and new addresses. Each throws an error that
// names the broken property.

import { formatTime, minuteMs } from '../../core/base/time.ts'
import { nextRunDateMs, type Plan } from '../../core/object/schedule.ts'
import { datedViews } from '../../core/store/dated-view.ts'
import type { Manager } from '../core/machine/support/several-managers.ts'
import type { Boards } from './boards.ts'

/** How far a time may be off because of the delays of messages. */
const delayMsMax = 1_500
/** How long a new leader may take to start a run that became due during the election. */
const takeOverMsMax = 5_000

export class BoardCheckers {
  readonly #boards: Boards
  /** The true date of each write, by the name of its config, in the order of the writes. */
  readonly #writes = new Map<string, { readonly trueMs: number; slackMs: number }>()
  /** The minutes of the cluster's time of day in which the job has run. */
  readonly #minutes = new Set<number>()
  #runCount = 0
  /** The job's plan after the previous step of the simulation. */
  #planned: Plan = {}
  /** The cluster time minus the true time. Undefined after the whole cluster was down. */
  #lagMs: number | undefined
  #leadership = ''
  /** Until this true date, the job may make up for a run that it has really missed. */
  #catchUpUntilMs = 0

  constructor(boards: Boards) {
    this.#boards = boards
  }

  get runCount(): number {
    return this.#runCount
  }

  noteWrite(name: string, trueMs: number): void {
    this.#writes.set(name, { trueMs, slackMs: delayMsMax })
  }

  /** Accepts an estimate for the date of a write, whose true date the cluster cannot know. */
  excuseWrite(name: string): void {
    const write = this.#writes.get(name)
    if (write !== undefined) write.slackMs = 5 * minuteMs
  }

  noteDowntime(): void {
    this.#lagMs = undefined
  }

  allowCatchUp(): void {
    this.#catchUpUntilMs = this.#boards.trueMs + takeOverMsMax
  }

  /** Checks that cluster time advances like true time, and that each run of the job is due. */
  checkStep(): void {
    const { leader, trueMs } = this.#boards
    const leadership = `${leader?.id}/${leader?.machine.raft.term}`
    if (leader === undefined || leadership !== this.#leadership) this.allowCatchUp()
    this.#leadership = leadership
    if (leader === undefined) return
    const { nowMs, wallMs } = this.#boards.timeOn(leader)
    this.#lagMs ??= nowMs - trueMs
    const jumpMs = nowMs - trueMs - this.#lagMs
    check(Math.abs(jumpMs) < delayMsMax, `durations: the cluster time jumped by ${jumpMs} ms`)
    const { job } = leader.machine.view.named('service', 'job') ?? {}
    const planned = this.#planned
    const { clockOffsetMs: offsetMs = 0 } = planned
    this.#planned = job ?? {}
    const runCount = job?.lastExecutionMs === undefined ? 0 : job.iteration + 1
    if (job?.lastExecutionMs === undefined || runCount <= this.#runCount) return
    // A run that is due may be followed at once by a run that a step has revealed as missed.
    const mayCatchUp = trueMs < this.#catchUpUntilMs
    check(runCount - this.#runCount <= (mayCatchUp ? 2 : 1), 'jobs: several runs began at once')
    this.#runCount = runCount
    // The run may have begun just before a step, and have been committed after the step.
    const isBeforeStep = job.lastExecutionMs + offsetMs >= (nextRunDateMs(planned) ?? Infinity)
    const ranAtMs = job.lastExecutionMs + (isBeforeStep ? offsetMs : (job.clockOffsetMs ?? 0))
    const isOnTime = ranAtMs % minuteMs < delayMsMax && !mayCatchUp
    check(isOnTime || mayCatchUp, `jobs: a step to ${formatTime(wallMs)} started the job`)
    // A late run stands for the scheduled time that was missed.
    const servedMs = isOnTime ? ranAtMs : (nextRunDateMs(planned) ?? ranAtMs)
    const isRepeated = this.#minutes.has(Math.floor(servedMs / minuteMs))
    check(!isRepeated, `jobs: the job ran twice for ${formatTime(servedMs)}`)
    this.#minutes.add(Math.floor(ranAtMs / minuteMs))
  }

  /** Checks that the leader blames exactly these boards, and that it uses the true date. */
  checkBlame(ids: readonly string[]): void {
    const leader = this.#leader()
    const blamed = leader.machine.wrongClocks().map(({ nodeId }) => nodeId)
    check(blamed.join() === ids.join(), `status: [${blamed}] are blamed instead of [${ids}]`)
    const errorMs = this.#boards.timeOn(leader).wallMs - this.#boards.trueMs
    check(Math.abs(errorMs) < delayMsMax, `dates: the time of day is off by ${errorMs} ms`)
  }

  /** Checks that the job has run in the minute that has just begun. */
  checkRun(): void {
    const minute = Math.floor(this.#boards.trueMs / minuteMs)
    check(this.#minutes.has(minute), 'jobs: the job is silent although all clocks are right')
  }

  /** Checks the dates and the order of all writes, as every manager shows them. */
  checkDates(): void {
    for (const { id } of this.#boards.all) {
      const manager = this.#boards.made.manager(id)
      const stored = manager.machine.view
      const view = datedViews(stored)(this.#boards.timeOn(manager).timeline)
      let before = { storedMs: -Infinity, shownMs: -Infinity }
      for (const [name, { trueMs, slackMs }] of this.#writes) {
        const storedMs = stored.named('config', name)?.createdAtMs ?? Number.NaN
        const shownMs = view.named('config', name)?.createdAtMs ?? Number.NaN
        const errorMs = shownMs - trueMs
        check(Math.abs(errorMs) < slackMs, `dates: ${id} dates ${name} ${errorMs} ms off`)
        check(storedMs > before.storedMs, `order: ${name} is stored as older than its predecessor`)
        check(shownMs >= before.shownMs, `order: ${id} shows ${name} before its predecessor`)
        before = { storedMs, shownMs }
      }
    }
  }

  /** Checks that every manager has stored the current address of every board, and its vote. */
  checkAddresses(): void {
    for (const { id } of this.#boards.all) {
      const { raft, view } = this.#boards.made.manager(id).machine
      for (const other of this.#boards.all) {
        const member = raft.committedMembership.members.find((each) => each.id === other.id)
        check(member?.isVoter === true, `addresses: ${other.id} has lost its vote on ${id}`)
        const known = [member?.address, view.get('node', other.id)?.managerAddress]
        const isCurrent = known.every((address) => address === other.address)
        check(isCurrent, `addresses: ${id} has [${known}] for ${other.id} at ${other.address}`)
      }
    }
  }

  #leader(): Manager {
    const { leader } = this.#boards
    if (leader === undefined) throw new Error('liveness: there is no leader')
    return leader
  }
}

function check(isSo: boolean, text: string): void {
  if (!isSo) throw new Error(text)
}
