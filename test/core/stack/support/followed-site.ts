// Lets the stack follow a repository. A model stands in for the leader's agent and its child process.
// The child pauses before each command, so that faults can occur between them.

import { CodedError, hasCode } from '../../../../core/base/error.ts'
import { asId } from '../../../../core/base/id.ts'
import { missingGrants } from '../../../../core/command/access/grants.ts'
import { followedStack } from '../../../../core/command/stack-source.ts'
import type { SourceSpec, StackSource, StepResult } from '../../../../core/object/stack-source.ts'
import { describeSource } from '../../../../core/status/source-conditions.ts'
import { Inbox, targetOf } from '../../machine/support/inbox.ts'
import { type Options, type Services, Site, stack } from './site.ts'

interface CommitOptions extends Options {
  /** The grants that the child asks for before it deploys. */
  readonly needs?: readonly string[]
}

const sourceSpec: SourceSpec = {
  url: 'https://git.example/shop',
  files: ['compose.yaml'],
  env: {},
  intervalMs: 10_000,
}

export class FollowedSite extends Site {
  readonly inbox = new Inbox()
  readonly commits = new Map<string, CommitOptions & { readonly services: Services }>()
  /** The commits that have started a rollout, in order. */
  readonly applied: string[] = []
  /** The children of earlier leaders, which may keep running. */
  readonly orphans: Generator<void>[] = []
  head = ''
  isReachable = true
  #child: Generator<void> | undefined

  constructor(services: Services, ...grants: string[]) {
    super()
    this.cluster.sendAlertsTo(this.inbox)
    this.cluster.submit(targetOf('phone'))
    this.push(services)
    this.follow()
    this.allow(...grants)
  }

  get source(): StackSource {
    return followedStack(this.cluster.view, stack).source
  }

  describe(): string {
    return describeSource(this.source, this.history)
  }

  follow(more: Partial<SourceSpec> = {}, name = stack): void {
    const head = { revision: this.head, name: 'main' }
    const spec = { ...sourceSpec, ...more }
    this.cluster.submit({ type: 'stack.follow', stack: name, spec, head, grants: [] })
  }

  push(services: Services, options: CommitOptions = {}): string {
    this.head = `c${Number(this.head.slice(1)) + 1}`
    this.commits.set(this.head, { ...options, services })
    return this.head
  }

  changeLeader(): void {
    if (this.#child !== undefined) this.orphans.push(this.#child)
    this.#child = undefined
    this.cluster.changeLeader()
  }

  override run(seconds: number): this {
    for (let second = 0; second < seconds; second++) {
      const { spec, head } = this.source
      const result = this.isReachable
        ? { revision: this.head, name: 'main' }
        : { problem: 'timeout' }
      this.cluster.submit({ type: 'source.polled', stack, before: { spec, head }, result })
      this.cluster.submit({ type: 'source.checked', stack })
      this.#child ??= this.#step()
      if (this.#child.next().done) this.#child = undefined
      this.cluster.advance(1_000)
    }
    return this
  }

  *#step(): Generator<void> {
    const { deployment, attempt: before } = this.source
    if (deployment?.step !== 'deploy') return
    this.cluster.submit({ type: 'source.begun', stack, attempt: before })
    const attempt = before + 1
    const result = yield* this.#deploy(deployment.revision, attempt)
    this.cluster.submit({ type: 'source.ended', stack, attempt, result })
  }

  *#deploy(revision: string, attempt: number): Generator<void, StepResult> {
    const commit = this.commits.get(revision)
    if (!this.isReachable) return { type: 'unreachable', reason: 'timeout' }
    if (commit === undefined) return { type: 'gone', reason: 'not our ref' }
    const missing = missingGrants(
      commit.needs ?? [],
      followedStack(this.cluster.view, stack).grants,
    )
    if (missing.length > 0 || Object.keys(commit.services).length === 0)
      return {
        type: 'refused',
        reason: `needs ${missing[0] ?? 'a service'}`,
        missingGrants: missing,
      }
    const author = { type: 'source', nodeId: asId<never>('n1'), stack, attempt } as const
    const proposal = this.propose(commit.services, { ...commit, author })
    yield
    try {
      this.apply(proposal, author)
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      const { message: reason } = error
      return {
        type: hasCode(error, 'unauthenticated', 'out-of-sequence') ? 'interrupted' : 'failed',
        reason,
      }
    }
    if (proposal.commands.at(-1)?.type === 'stack.apply') this.applied.push(revision)
    yield
    return { type: 'deployed' }
  }
}
