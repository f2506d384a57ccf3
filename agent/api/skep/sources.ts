// Manages the sources of followed stacks: GET /skep/sources, POST and DELETE /skep/sources/{stack},
// and POST /skep/sources/{stack}/preview and /sync.

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import * as schema from '../../../core/base/schema.ts'
import { minuteMs, nsPerMs } from '../../../core/base/time.ts'
import { isHostAccess } from '../../../core/command/access/grants.ts'
import { grantsOfStack } from '../../../core/command/access/stack.ts'
import { followedStack } from '../../../core/command/stack-source.ts'
import { isReturning } from '../../../core/object/rollout-phase.ts'
import {
  headFailure,
  type SourceSpec,
  type StackSource,
  shownUrl,
} from '../../../core/object/stack-source.ts'
import { describeSource } from '../../../core/status/source-conditions.ts'
import { commitWarnings } from '../../../core/status/stack-conditions.ts'
import { historyOf } from '../../../core/store/stack-history.ts'
import type { View } from '../../../core/store/view.ts'
import { checkSourceUrl } from '../../stack-source/git/source-http.ts'
import { type ClusterRequestContext, stackParam } from '../cluster-context.ts'
import { param, readJson, sendJson, sendNothing, sendWarnings } from '../http/request-context.ts'
import { readView } from '../read-view.ts'

interface FollowRequest extends Omit<SourceSpec, 'intervalMs'> {
  readonly intervalNs: number
  readonly revision: string
  readonly refName?: string
  readonly grants: readonly string[]
}

const requestJson = schema.object<FollowRequest>({
  url: schema.always('URL', schema.string, ''),
  ref: schema.unlessZero('Ref', schema.string),
  files: schema.always('Files', schema.strings, []),
  env: schema.always('Env', schema.labels, {}),
  authSecret: schema.unlessZero('AuthSecret', schema.string),
  intervalNs: schema.always('Interval', schema.durationNs, 5 * minuteMs * nsPerMs),
  revision: schema.always('Revision', schema.string, ''),
  refName: schema.unlessZero('RefName', schema.string),
  grants: schema.always('Grants', schema.strings, []),
})

const syncJson = schema.object<{ readonly isForced: boolean }>({
  isForced: schema.always('Force', schema.boolean, false),
})

async function readRequest(call: ClusterRequestContext) {
  const request = schema.parseAs(requestJson, await readJson(call))
  const { intervalNs, revision, refName: name, grants, ...rest } = request
  const spec: SourceSpec = { ...rest, intervalMs: Math.round(intervalNs / nsPerMs) }
  return { stack: param(call), spec, head: { revision, ...defined({ name }) }, grants }
}

export async function previewSource(call: ClusterRequestContext): Promise<void> {
  const { backend } = call.api
  const { stack, spec } = await readRequest(call)
  const had = grantsOfStack(await backend.read(), stack)
  const { head, diff, grants } = await backend.previewSource(stack, spec)
  const all = [...new Set([...had, ...grants])].sort()
  sendJson(call, 200, {
    Revision: head.revision,
    RefName: head.name ?? '',
    Diff: diff,
    Grants: all,
    HostAccess: all.filter(isHostAccess),
  })
}

export async function followSource(call: ClusterRequestContext): Promise<void> {
  const request = await readRequest(call)
  checkSourceUrl(request.spec.url)
  if (!/^([0-9a-f]{40}|[0-9a-f]{64})$/.test(request.head.revision)) {
    const text = `invalid Revision ${schema.quote(request.head.revision)}: send the revision from the preview`
    throw new CodedError('invalid-argument', text)
  }
  await call.api.backend.submit({ type: 'stack.follow', ...request })
  sendNothing(call, 204)
}

export async function unfollowSource(call: ClusterRequestContext): Promise<void> {
  const { warnings } = await call.api.backend.submit({ type: 'stack.unfollow', stack: param(call) })
  sendWarnings(call, warnings, 204)
}

export async function syncSource(call: ClusterRequestContext): Promise<void> {
  const { backend } = call.api
  const stack = stackParam(call)
  const { isForced } = schema.parseAs(syncJson, await readJson(call))
  await backend.pollSource(stack)
  if (isForced) await backend.submit({ type: 'stack.redeploy', stack })
  const view = await backend.read()
  sendJson(call, 200, formatSource(view, stack, followedStack(view, stack).source))
}

export async function listSources(call: ClusterRequestContext): Promise<void> {
  const view = await readView(call)
  const sources = view
    .all('stack')
    .flatMap(({ name, source }) => (source ? [formatSource(view, name, source)] : []))
  sendJson(call, 200, sources)
}

function formatSource(view: View, stack: string, source: StackSource): unknown {
  const history = historyOf(view, stack)
  const { spec, head, good, deployment } = source
  return {
    Stack: stack,
    URL: shownUrl(spec),
    Ref: spec.ref ?? '',
    Files: spec.files,
    Env: spec.env,
    AuthSecret: spec.authSecret ?? '',
    Interval: spec.intervalMs * nsPerMs,
    Newest: head.revision,
    Good: good ?? null,
    Deploying: deployment?.revision ?? (isReturning(history) ? good : undefined) ?? null,
    Failure: headFailure(source)?.reason ?? null,
    Summary: describeSource(source, history),
    Warnings: commitWarnings(history),
  }
}
