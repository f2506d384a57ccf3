// Polls the sources of followed stacks on the leader, and carries out the steps that
// core/control/source-deployment.ts has recorded. Only the times of the next polls and retries are
// kept in memory, so a new leader polls every source and repeats every unfinished step.

import type { Duplex } from 'node:stream'
import { type Bugs, contain, incidentMs, isBug } from '../../core/base/bugs.ts'
import { defined } from '../../core/base/defined.ts'
import { equal } from '../../core/base/equal.ts'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { decodeText } from '../../core/base/text.ts'
import type { Command } from '../../core/command/command.ts'
import { checkSource, followedStack, hasGainedGrants } from '../../core/command/stack-source.ts'
import type { Author } from '../../core/object/access/author.ts'
import type { Stack } from '../../core/object/stack.ts'
import {
  headFailure,
  type SourceHead,
  type SourceSpec,
  type StepResult,
} from '../../core/object/stack-source.ts'
import type { View } from '../../core/store/view.ts'
import { createSemaphore } from '../../net/base/semaphore.ts'
import type { Clock } from '../base/clock.ts'
import { registryOptions } from '../outbound/docker-settings.ts'
import type { PolledRef, RevisionJob, RevisionResult, SourceContext } from './git/contracts.ts'
import { readRef } from './git/read-ref.ts'

export interface SourceRunnerOptions {
  readonly nodeId: NodeId
  /** Throws if this node is not an unlocked manager. */
  readonly leaderClient: () => {
    readonly read: () => Promise<View>
    readonly submit: (command: Command) => Promise<unknown>
  }
  /** Returns the followed stacks. The list is empty if this node is not a manager. */
  readonly stacks: () => readonly Stack[]
  readonly isLeader: () => boolean
  readonly serveScoped: (connection: Duplex, author: Author) => Promise<void>
  readonly clock: Clock
  readonly log: Log
  readonly signal: AbortSignal
  readonly bugs: Bugs
  /** Receives an exception that concerns no single stack. */
  readonly fail: (error: unknown) => void
}

export interface SourcePreview {
  readonly head: SourceHead
  readonly diff: string
  readonly grants: readonly string[]
}

/** Work that is repeated for one stack. `atMs` is infinite while the work is running. */
interface Timer {
  atMs: number
}

/** What the leader remembers about a stack for as long as the stack has this spec. */
interface Schedule {
  readonly spec: SourceSpec
  readonly poll: Timer & { previous?: PolledRef }
  /** The delay between the retries of the deployment that began at `sinceIndex`. */
  readonly step: Timer & { retryMs: number; sinceIndex?: number | undefined }
}

/** A manager notices within this time that it has become the leader. */
const idleMs = 5_000
const checkMs = 1_000
const retryMsMin = 5_000
/** A deployment that stalls is reported after ten minutes, so it is retried well before that. */
const retryMsMax = 120_000

export class SourceRunner {
  readonly #options: SourceRunnerOptions
  readonly #schedules = new Map<string, Schedule>()
  /** A child process may hold a whole commit in memory, so only one runs at a time. */
  readonly #children = createSemaphore(1)
  #cancelTimer = (): void => undefined

  constructor(options: SourceRunnerOptions) {
    this.#options = options
  }

  /** Starts the work that is due. Must be called whenever a stack has changed. */
  wake(): void {
    const { stacks, isLeader, clock, signal, bugs } = this.#options
    this.#cancelTimer()
    const all = signal.aborted ? [] : stacks()
    const own = isLeader() ? all : []
    for (const name of this.#schedules.keys()) {
      if (!own.some((stack) => stack.name === name)) this.#schedules.delete(name)
    }
    const waitsMs = own.map(
      (stack) => contain(bugs, subjectOf(stack.name), () => this.#startDue(stack)) ?? idleMs,
    )
    const waitMs = Math.min(idleMs, ...waitsMs)
    if (all.length > 0) this.#cancelTimer = clock.after(waitMs, () => this.wake())
  }

  /** Polls the stack's source now, and records the result. Throws if the poll fails. */
  async poll(name: string, previous?: PolledRef): Promise<PolledRef> {
    const client = this.#options.leaderClient()
    const view = await client.read()
    const { source } = followedStack(view, name)
    const { spec, head, unreachable } = source
    const command = { type: 'source.polled', stack: name, before: { spec, head } } as const
    const polled = await this.#readRef(view, spec, previous).catch(async (error: unknown) => {
      this.#options.signal.throwIfAborted()
      await client.submit({ ...command, result: { problem: reasonOf(error) } })
      throw error
    })
    const result = headOf(polled)
    if (unreachable !== undefined || !equal(result, head) || headFailure(source)?.lacksImage)
      await client.submit({ ...command, result })
    return polled
  }

  /** Returns what following the source would change. Only an administrator may ask for this. */
  async preview(stack: string, spec: SourceSpec): Promise<SourcePreview> {
    const view = await this.#options.leaderClient().read()
    checkSource(view, stack, spec)
    const head = headOf(await this.#readRef(view, spec))
    const job = { stack, source: spec, revision: head.revision, auth: authOf(view, spec) }
    // The stack has no attempt yet, and the preview must see what the stack may not use so far.
    const author = { type: 'socket', nodeId: this.#options.nodeId } as const
    const result = await this.#children.run(
      () => this.#runChild({ ...job, step: { type: 'preview' } }, author),
      this.#options.signal,
    )
    if (result.type === 'previewed') return { head, diff: result.diff, grants: result.grants }
    const code = result.type === 'refused' ? 'bad-request' : 'unavailable'
    throw new CodedError(code, 'reason' in result ? result.reason : 'the preview has no result')
  }

  /** Returns the time until the stack next needs attention. */
  #startDue(stack: Stack): number {
    if (stack.source === undefined) return Infinity
    const { leaderClient, clock, signal } = this.#options
    const { name } = stack
    const { spec, deployment } = stack.source
    const { poll, step } = this.#scheduleOf(name, spec)
    this.#startIfDue(poll, { name, failedMs: spec.intervalMs }, async () => {
      poll.previous = await this.poll(name, poll.previous)
      return spec.intervalMs
    })
    const isGranted = hasGainedGrants(stack)
    if (deployment === undefined && !isGranted) return poll.atMs - clock.steadyMs()
    if (step.atMs !== Infinity && step.sinceIndex !== deployment?.sinceIndex) {
      Object.assign(step, { atMs: 0, retryMs: 0, sinceIndex: deployment?.sinceIndex })
    }
    this.#startIfDue(step, { name, failedMs: retryMsMin }, async () => {
      if (isGranted || deployment?.step !== 'deploy') {
        await leaderClient().submit({ type: 'source.checked', stack: name })
        return checkMs
      }
      const isDone = await this.#children.run(() => this.#runStep(name), signal)
      step.retryMs = isDone ? 0 : Math.min(retryMsMax, Math.max(2 * step.retryMs, retryMsMin))
      return step.retryMs
    })
    return Math.min(poll.atMs, step.atMs) - clock.steadyMs()
  }

  #scheduleOf(name: string, spec: SourceSpec): Schedule {
    const known = this.#schedules.get(name)
    if (known !== undefined && equal(known.spec, spec)) return known
    const schedule = { spec, poll: { atMs: 0 }, step: { atMs: 0, retryMs: 0 } }
    this.#schedules.set(name, schedule)
    return schedule
  }

  /** `work` returns the delay until its next run. If it throws, the delay is `failedMs`. */
  #startIfDue(
    timer: Timer,
    { name, failedMs }: { readonly name: string; readonly failedMs: number },
    work: () => Promise<number>,
  ): void {
    const { clock, log, signal, bugs, fail } = this.#options
    if (timer.atMs > clock.steadyMs()) return
    timer.atMs = Infinity
    void work()
      .catch((error: unknown) => {
        if (isBug(error)) bugs.report(subjectOf(name), error, failedMs + incidentMs)
        else if (!signal.aborted)
          log('warn', 'source.failed', { stack: name, reason: reasonOf(error) })
        return failedMs
      })
      .then((waitMs) => {
        timer.atMs = clock.steadyMs() + waitMs
        this.wake()
      })
      .catch(fail)
  }

  /** Carries out the stack's current step in a new attempt. Returns false if it has not succeeded. */
  async #runStep(stack: string): Promise<boolean> {
    const { leaderClient, isLeader, nodeId, log, signal } = this.#options
    const view = await leaderClient().read()
    const { source, grants } = followedStack(view, stack)
    const { spec, deployment } = source
    if (!isLeader() || deployment?.step !== 'deploy') return true
    await leaderClient().submit({ type: 'source.begun', stack, attempt: source.attempt })
    const [attempt, { revision }] = [source.attempt + 1, deployment]
    const step = { type: 'deploy', grants } as const
    const run = async (): Promise<RevisionResult> =>
      this.#runChild(
        { stack, source: spec, revision, auth: authOf(view, spec), step },
        { type: 'source', nodeId, stack, attempt },
      )
    const result: StepResult = await run().then(
      (outcome) => ('reason' in outcome ? outcome : { type: 'deployed' }),
      (error: unknown) => ({ type: 'interrupted', reason: reasonOf(error) }),
    )
    signal.throwIfAborted()
    const reason = 'reason' in result ? result.reason : undefined
    log('info', 'source.step-ended', {
      stack,
      revision,
      step: step.type,
      result: result.type,
      reason,
    })
    await leaderClient().submit({ type: 'source.ended', stack, attempt, result })
    return result.type === 'deployed'
  }

  async #readRef(view: View, spec: SourceSpec, previous?: PolledRef): Promise<PolledRef> {
    return await readRef(spec, authOf(view, spec), { ...this.#context(), previous })
  }

  async #runChild(job: RevisionJob, author: Author): Promise<RevisionResult> {
    const { deployRevision } = await import('./git/deploy-revision.ts')
    const connect = (connection: Duplex): void => void this.#options.serveScoped(connection, author)
    return deployRevision({ ...job, ...this.#context(), connect })
  }

  #context(): SourceContext {
    const { clock, log, signal } = this.#options
    const settings = registryOptions({ insecure: [], mirrors: [] }, { env: process.env, log })
    return { settings, clock, signal }
  }
}

function subjectOf(stack: string): string {
  return `the deployment of stack ${stack} from git`
}

function headOf({ revision, name }: PolledRef): SourceHead {
  return { revision, ...defined({ name }) }
}

function authOf(view: View, { authSecret }: SourceSpec): string | undefined {
  if (authSecret === undefined) return undefined
  const data = view.named('secret', authSecret)?.spec.data
  const text = data && decodeText(data)
  if (text !== undefined) return text.trim()
  const problem = `secret ${authSecret} is missing or is not text: store the credentials in it with "agent secret create"`
  throw new CodedError('failed-precondition', problem)
}
