// Implements the commands of stacks that follow a git repository or a URL.

import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import { CodedError } from '../base/error.ts'
import { limits } from '../base/limits.ts'
import { sanitizeText } from '../base/text.ts'
import { dayMs } from '../base/time.ts'
import {
  awaitsOnlyNodes,
  begin,
  changeSource,
  end,
  fail,
  isOf,
  proceed,
} from '../control/source-deployment.ts'
import type { Stack } from '../object/stack.ts'
import {
  headFailure,
  type SourceCommand,
  type SourceSpec,
  type StackSource,
} from '../object/stack-source.ts'
import { openPilotText } from '../stack/pilot.ts'
import type { Draft } from '../store/draft.ts'
import { historyOf } from '../store/stack-history.ts'
import type { View } from '../store/view.ts'
import { missingGrants } from './access/grants.ts'
import { allowGrants, openStack } from './access/stack.ts'
import type { CommandAnswer } from './command.ts'

type Of<Type> = Extract<SourceCommand, { readonly type: Type }>

/** The leader polls all sources, and deploys them one at a time. */
const followedStacksMax = 50
const intervalMsMin = 10_000
const intervalMsMax = 30 * dayMs
/** The spec is rewritten with every step of a deployment. */
const specCharactersMax = 16_384

export function followStack(draft: Draft, command: Of<'stack.follow'>): CommandAnswer {
  const { stack: name, spec, head, grants } = command
  checkSource(draft, name, spec)
  allowGrants(draft, { type: 'stack.allow', stack: name, grants })
  const stack = openStack(draft, name)
  const old = stack.source
  const isSamePlace = old?.spec.url === spec.url && equal(old.spec.files, spec.files)
  const source = {
    spec,
    head,
    // The index exceeds every attempt of an earlier source, even after `stack unfollow`.
    attempt: Math.max(draft.index, old?.attempt ?? 0),
    failures: [],
    leftovers: {},
    ...defined({ good: isSamePlace ? old.good : undefined }),
  }
  draft.put<Stack>({
    ...stack,
    source: begin(draft, source, { revision: head.revision, isForced: true }),
  })
  return { id: stack.id, warnings: [] }
}

/** Throws if the stack cannot follow this source, as far as that is known without the server. */
export function checkSource(view: View, name: string, spec: SourceSpec): void {
  const { intervalMs, authSecret } = spec
  const refusal = openPilotText(view, name)
  if (refusal !== undefined) throw new CodedError('conflict', refusal)
  if (!(intervalMs >= intervalMsMin && intervalMs <= intervalMsMax)) {
    const text = `invalid --every ${intervalMs / 1_000}s: specify a duration from 10s to 30d`
    throw new CodedError('invalid-argument', text)
  }
  if (JSON.stringify(spec).length > specCharactersMax) {
    const text = `the URL, file names and variables exceed ${specCharactersMax} characters: move variables to the repository's .env file`
    throw new CodedError('invalid-argument', text)
  }
  if (authSecret !== undefined && view.named('secret', authSecret) === undefined) {
    const text = `secret ${authSecret} not found: store the credentials with "agent secret create" first`
    throw new CodedError('not-found', text)
  }
  const others = view.all('stack').filter((each) => each.source && each.name !== name)
  if (others.length >= followedStacksMax) {
    const text = `the cluster already follows ${followedStacksMax} stacks, which is the limit: run "agent stack unfollow STACK" for one of them`
    throw new CodedError('resource-exhausted', text)
  }
}

/** Returns a followed stack. Throws `not-found`. */
export function followedStack(view: View, name: string): Stack & { readonly source: StackSource } {
  const stack = view.get('stack', name)
  if (stack?.source !== undefined) return { ...stack, source: stack.source }
  const text = `stack ${name} does not follow a repository: "agent stack ls" shows the source of each stack`
  throw new CodedError('not-found', text)
}

export function unfollowStack(draft: Draft, command: Of<'stack.unfollow'>): CommandAnswer {
  const known = draft.get('stack', command.stack)
  if (known !== undefined && known.source === undefined)
    return { id: known.id, warnings: [`Stack ${known.name} was not following a repository.`] }
  const { source: _source, ...stack } = followedStack(draft, command.stack)
  draft.put<Stack>(stack)
  return { id: stack.id, warnings: [] }
}

export function redeployStack(draft: Draft, { stack }: Of<'stack.redeploy'>): CommandAnswer {
  return change(draft, stack, ({ source }) =>
    begin(draft, forgiven(source), { revision: source.head.revision, isForced: true }),
  )
}

export function notePoll(draft: Draft, command: Of<'source.polled'>): CommandAnswer {
  const { before, result } = command
  return change(draft, command.stack, ({ source }) => {
    const { unreachable, ...rest } = source
    if (!equal(before.spec, source.spec) || !equal(before.head, source.head)) return source
    if ('revision' in result) {
      const next = proceed(draft, { ...rest, head: result })
      const failure = next.deployment === undefined ? headFailure(next) : undefined
      const isRetried = failure?.lacksImage === true && draft.nowMs - failure.atMs < dayMs
      return isRetried ? begin(draft, next, { revision: result.revision }) : next
    }
    const sinceMs = unreachable?.sinceMs ?? draft.nowMs
    return { ...rest, unreachable: { sinceMs, reason: oneLine(result.problem) } }
  })
}

export function beginAttempt(draft: Draft, command: Of<'source.begun'>): CommandAnswer {
  return change(draft, command.stack, ({ source }) => {
    if (source.attempt === command.attempt) return { ...source, attempt: source.attempt + 1 }
    throw new CodedError('conflict', `attempt ${command.attempt} of stack ${command.stack} is over`)
  })
}

export function endAttempt(draft: Draft, command: Of<'source.ended'>): CommandAnswer {
  const { attempt, result } = command
  return change(draft, command.stack, (stack) => {
    const { source } = stack
    const { deployment } = source
    if (source.attempt !== attempt || deployment === undefined) return source
    const next = { ...source, attempt: attempt + 1 }
    // Once the revision is stored, only its rollout decides.
    if (deployment.step !== 'deploy' || result.type === 'deployed') return next
    if (result.type === 'refused' || result.type === 'failed') return fail(draft, stack, result)
    const problem = oneLine(result.reason)
    const isLost = result.type === 'gone' && deployment.revision !== source.head.revision
    return proceed(
      draft,
      isLost
        ? { ...end(source), returnProblem: problem }
        : { ...next, deployment: { ...deployment, problem } },
    )
  })
}

export function checkDeployment(draft: Draft, command: Of<'source.checked'>): CommandAnswer {
  return change(draft, command.stack, (stack) => {
    const source = hasGainedGrants(stack) ? forgiven(stack.source) : stack.source
    const { deployment } = source
    const { rollout } = historyOf(draft, stack.name) ?? {}
    if (deployment === undefined || deployment.step === 'deploy' || isOf(source, rollout))
      return proceed(draft, source, awaitsOnlyNodes(draft, stack.name, source))
    // A leader of an earlier release has begun this deployment, so it has no rollout.
    return begin(draft, source, { revision: deployment.revision })
  })
}

/** Reports whether the newest revision was refused only for grants that the stack now has. */
export function hasGainedGrants({ source, grants }: Stack): boolean {
  const needed = (source && headFailure(source))?.missingGrants ?? []
  return needed.length > 0 && missingGrants(needed, grants).length === 0
}

function forgiven(source: StackSource): StackSource {
  const failures = source.failures.filter(({ revision }) => revision !== source.head.revision)
  return { ...source, failures }
}

/** Stores the new state of a source. An unchanged state creates no log entry. */
function change(
  draft: Draft,
  name: string,
  next: (stack: ReturnType<typeof followedStack>) => StackSource,
): CommandAnswer {
  const stack = followedStack(draft, name)
  changeSource(draft, name, () => next(stack))
  return { id: stack.id, warnings: [] }
}

function oneLine(text: string): string {
  return sanitizeText(text, limits.reasonCharactersMax)
}
