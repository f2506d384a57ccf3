// Manages named join tokens: GET /skep/tokens, POST /skep/tokens/create, and GET and DELETE
// /skep/tokens/{name}. Only the response to a creation contains the token itself.
// POST /skep/deferred-join makes this agent keep trying to join a cluster.

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import * as schema from '../../../core/base/schema.ts'
import { nsPerMs } from '../../../core/base/time.ts'
import { listedTokens } from '../../../core/command/join-token.ts'
import { type NamedToken, stateOfToken } from '../../../core/object/access/credential.ts'
import type { Labels } from '../../../core/object/meta.ts'
import { type NodeRole, nodeName } from '../../../core/object/node.ts'
import { parseDeferredJoin } from '../../../core/spec/cluster-json.ts'
import type { View } from '../../../core/store/view.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { param, readJson, sendJson, sendNothing } from '../http/request-context.ts'
import { readView } from '../read-view.ts'

interface TokenRequest {
  readonly name: string
  readonly role: NodeRole
  readonly labels: Labels
  readonly usesMax?: number
  readonly lifetimeNs?: number
  readonly removeAfterNs?: number
}

const roleJson = schema.word(['worker', 'manager'], {
  refuse: (text) => `invalid role ${schema.quote(text)}: specify worker or manager`,
})

const requestJson = schema.object<TokenRequest>({
  name: schema.always('Name', schema.string, ''),
  role: schema.always('Role', roleJson, 'worker'),
  labels: schema.always('Labels', schema.labels, {}),
  usesMax: schema.given('MaxUses', schema.int64),
  lifetimeNs: schema.given('ExpiresIn', schema.durationNs),
  removeAfterNs: schema.given('RemoveAfter', schema.durationNs),
})

export async function createToken(call: ClusterRequestContext): Promise<void> {
  const { backend } = call.api
  const { lifetimeNs, removeAfterNs, ...spec } = schema.parseAs(requestJson, await readJson(call))
  const toMs = (ns: number | undefined): number | undefined => ns && Math.round(ns / nsPerMs)
  const { secretHash, format } = backend.makeNamedToken()
  const { id, warnings } = await backend.submit({
    type: 'token.create',
    spec: { ...spec, ...defined({ removeAfterMs: toMs(removeAfterNs) }) },
    secretHash,
    ...defined({ lifetimeMs: toMs(lifetimeNs) }),
  })
  sendJson(call, 201, {
    ID: id,
    Token: format(),
    ...(warnings.length > 0 && { Warnings: warnings }),
  })
}

export async function listTokens(call: ClusterRequestContext): Promise<void> {
  const view = await readView(call)
  sendJson(call, 200, listedTokens(view).map(formatterOf(call, view)))
}

export async function inspectToken(call: ClusterRequestContext): Promise<void> {
  const view = await readView(call)
  sendJson(call, 200, formatterOf(call, view)(findToken(view, param(call))))
}

export async function removeToken(call: ClusterRequestContext): Promise<void> {
  const { backend } = call.api
  const { id } = findToken(await backend.read(), param(call))
  await backend.submit({ type: 'token.remove', id })
  sendNothing(call, 204)
}

export async function deferJoin(call: ClusterRequestContext): Promise<void> {
  await call.api.backend.deferJoin(parseDeferredJoin(await readJson(call)))
  sendNothing(call, 204)
}

function findToken(view: View, name: string): NamedToken {
  const tokens = listedTokens(view)
  const token = tokens.find((each) => each.name === name) ?? tokens.find(({ id }) => id === name)
  if (token !== undefined) return token
  const remedy =
    name === 'worker' || name === 'manager'
      ? `the built-in token is printed by "agent token ${name}", and replaced with --rotate`
      : '"agent token ls" lists the tokens'
  throw new CodedError('not-found', `join token ${name} not found: ${remedy}`)
}

function formatterOf(call: ClusterRequestContext, view: View): (token: NamedToken) => unknown {
  const { nowMs } = call.api.backend.leaderTime()
  const nodesOf = Map.groupBy(view.all('node'), ({ joinToken }) => joinToken?.id)
  const date = (atMs: number): string => new Date(atMs).toISOString()
  return (token) => {
    const { usesMax, usedCount, expiresAtMs, removeAfterMs, rejected } = token
    return {
      ID: token.id,
      Name: token.name,
      CreatedAt: date(token.createdAtMs),
      Role: token.role,
      Labels: token.labels,
      State: stateOfToken(token, nowMs),
      Uses: usedCount,
      MaxUses: usesMax ?? null,
      ExpiresAt: expiresAtMs === undefined ? null : date(expiresAtMs),
      RemoveAfter: removeAfterMs === undefined ? null : removeAfterMs * nsPerMs,
      LastRejected: rejected ? { At: date(rejected.atMs), Addr: rejected.address } : null,
      Nodes: (nodesOf.get(token.id) ?? [])
        .toSorted((one, other) => one.createdAtMs - other.createdAtMs)
        .map((node) => ({ ID: node.id, Hostname: nodeName(node) })),
    }
  }
}
