// Manages access keys (/skep/keys) and the grants of stacks (/skep/stacks/{name}/...), and serves
// the audit trail (/skep/audit). Only the response to a creation contains the key itself.

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import * as schema from '../../../core/base/schema.ts'
import { nsPerMs } from '../../../core/base/time.ts'
import { listedKeys } from '../../../core/command/access/key.ts'
import { remainsOf } from '../../../core/command/access/key-remains.ts'
import { grantsOfStack } from '../../../core/command/access/stack.ts'
import { stateOfKey } from '../../../core/object/access/access-key.ts'
import { compareAudit, describeAudit, kindOfAudit } from '../../../core/object/access/audit.ts'
import { type AccessRole, accessRoles, type Rights } from '../../../core/object/access/author.ts'
import { isInUse } from '../../../core/store/level.ts'
import { type ClusterRequestContext, stackOf } from '../cluster-context.ts'
import { isOn, param, readJson, sendJson, sendNothing } from '../http/request-context.ts'
import { readView } from '../read-view.ts'

interface KeyRequest {
  readonly name: string
  readonly role?: AccessRole
  readonly stack: string
  readonly lifetimeNs?: number
  readonly isHostAccessAllowed: boolean
}

const roleJson = schema.word(accessRoles, {
  refuse: (text) => `invalid role ${schema.quote(text)}: specify read, deploy or admin`,
})

const keyJson = schema.object<KeyRequest>({
  name: schema.always('Name', schema.string, ''),
  role: schema.given('Role', roleJson),
  stack: schema.always('Stack', schema.string, ''),
  lifetimeNs: schema.given('ExpiresIn', schema.durationNs),
  isHostAccessAllowed: schema.always('AllowHostAccess', schema.boolean, false),
})

const grantsJson = schema.object<{ readonly grants: readonly string[] }>({
  grants: schema.always('Grants', schema.strings, []),
})

/** Reports the client's own role. */
export async function showRights(call: ClusterRequestContext): Promise<void> {
  const { access } = call.api
  const Key =
    access?.author.type === 'key'
      ? access.unscoped.stale().view.get('credential', access.author.id)?.name
      : undefined
  const Role = access?.rights.role ?? 'admin'
  sendJson(call, 200, { Role, ...defined({ Stack: stackOf(call), Key }) })
}

export async function createKey(call: ClusterRequestContext): Promise<void> {
  const { backend } = call.api
  const request = schema.parseAs(keyJson, await readJson(call))
  const { name, stack, lifetimeNs, isHostAccessAllowed } = request
  const { secretHash, format } = backend.makeNamedToken('SKEPKEY')
  const { id, warnings } = await backend.submit({
    type: 'key.create',
    name,
    rights: rightsFor(request),
    secretHash,
    isHostAccessAllowed,
    ...defined({ lifetimeMs: lifetimeNs && Math.round(lifetimeNs / nsPerMs) }),
  })
  const Grants = stack === '' ? [] : grantsOfStack(backend.stale().view, stack)
  sendJson(call, 201, { ID: id, Key: format(), Grants, Warnings: warnings })
}

function rightsFor({ role, stack }: KeyRequest): Rights {
  const invalid = (text: string): CodedError => new CodedError('bad-request', text)
  if (role === undefined) throw invalid('a key needs a role: specify --role read, deploy or admin')
  if (role === 'deploy') {
    if (stack === '') throw invalid('a deploy key needs a stack: specify it with --stack')
    return { role, stack }
  }
  if (stack === '') return { role }
  throw invalid(`the role ${role} covers the whole cluster: omit --stack, or use --role deploy`)
}

export async function listKeys(call: ClusterRequestContext): Promise<void> {
  const view = await readView(call)
  const { nowMs } = call.api.backend.leaderTime()
  const keys = listedKeys(view).map((key) => ({
    ID: key.id,
    Name: key.name,
    Role: key.rights.role,
    Stack: key.rights.role === 'deploy' ? key.rights.stack : '',
    State: stateOfKey(key, nowMs),
    CreatedAt: new Date(key.createdAtMs).toISOString(),
    ExpiresAt: key.expiresAtMs === undefined ? null : new Date(key.expiresAtMs).toISOString(),
  }))
  sendJson(call, 200, keys)
}

export async function removeKey(call: ClusterRequestContext): Promise<void> {
  const { backend } = call.api
  const name = param(call)
  const keys = listedKeys(await backend.read())
  const key = keys.find((each) => each.name === name) ?? keys.find(({ id }) => id === name)
  if (key === undefined) {
    throw new CodedError('not-found', `access key ${name} not found: "agent key ls" lists the keys`)
  }
  await backend.submit({ type: 'key.remove', id: key.id })
  if (!isOn(call, 'remains')) return sendNothing(call, 204)
  // The key can change nothing after its removal, so the list is complete.
  const Remains = remainsOf(backend.stale().view, key)
  const Stack = key.rights.role === 'deploy' ? key.rights.stack : ''
  sendJson(call, 200, { Role: key.rights.role, Stack, Remains })
}

export async function listGrants(call: ClusterRequestContext): Promise<void> {
  const [stack, own] = [param(call), stackOf(call)]
  if (own !== undefined && own !== stack) {
    throw new CodedError('forbidden', `this key is for stack ${own}: use a key for stack ${stack}`)
  }
  const Grants = grantsOfStack(await readView(call), stack)
  sendJson(call, 200, { Grants, Enforced: own !== undefined })
}

const changeGrants =
  (type: 'stack.allow' | 'stack.deny') => async (call: ClusterRequestContext) => {
    const { backend } = call.api
    const { grants } = schema.parseAs(grantsJson, await readJson(call))
    const stack = param(call)
    const { warnings } = await backend.submit({ type, stack, grants })
    sendJson(call, 200, { Grants: grantsOfStack(backend.stale().view, stack), Warnings: warnings })
  }

export const allowGrants = changeGrants('stack.allow')
export const denyGrants = changeGrants('stack.deny')

export async function startAudit(call: ClusterRequestContext): Promise<void> {
  const { warnings } = await call.api.backend.submit({ type: 'audit.start' })
  sendJson(call, 200, { Warnings: warnings })
}

export async function listAudit(call: ClusterRequestContext): Promise<void> {
  const view = await readView(call)
  call.response.setHeader('Skep-Recording', String(isInUse(view, 'audit-trail')))
  const records = view.all('audit').toSorted(compareAudit)
  const rows = records.map((record) => ({
    Time: new Date(record.createdAtMs).toISOString(),
    Who: record.who,
    From: record.from,
    Action: record.action,
    Kind: kindOfAudit(record),
    Name: record.name,
    What: describeAudit(record),
  }))
  sendJson(call, 200, rows)
}
