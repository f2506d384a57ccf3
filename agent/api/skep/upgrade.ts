// Implements the routes that show, start and steer an upgrade of the agents. Each route responds with
// the progress (core/status/upgrade-progress.ts).

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import {
  always,
  array,
  boolean,
  durationNs,
  given,
  int,
  object,
  parseAs,
  string,
  strings,
  uint32,
} from '../../../core/base/schema.ts'
import { nsPerMs } from '../../../core/base/time.ts'
import { changedUpgrade } from '../../../core/command/upgrade.ts'
import { type AgentFile, agentFileBytesMax } from '../../../core/object/agent-file.ts'
import { downgradeWarnings, type UpgradeChange } from '../../../core/object/upgrade.ts'
import { passwordWarnings, upgradeProgress } from '../../../core/status/upgrade-progress.ts'
import { findNode } from '../../../core/store/query.ts'
import type { View } from '../../../core/store/view.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { param, readJson, sendJson, sendNothing } from '../http/request-context.ts'
import { readView } from '../read-view.ts'

interface UpgradeRequest {
  readonly files: readonly AgentFile[]
  readonly nodes: readonly string[]
  readonly skip: readonly string[]
  readonly monitorNs?: number
  readonly isDowngradeAllowed: boolean
  readonly isUrgent: boolean
}

const agentFile = object<AgentFile>({
  sha256: always('SHA256', string, ''),
  sizeBytes: always('Size', int({ min: 0, max: agentFileBytesMax }), 0),
  version: always('Version', string, ''),
  commit: always('Commit', string, ''),
  commitSeconds: always('CommitSeconds', uint32, 0),
  platform: always('Platform', string, ''),
  stateLevel: always('StateLevel', uint32, 1),
})

const upgradeRequest = object<UpgradeRequest>({
  files: always('Files', array(agentFile, 'shortListItemsMax'), []),
  nodes: always('Nodes', strings, []),
  skip: always('Skip', strings, []),
  monitorNs: given('Monitor', durationNs),
  isDowngradeAllowed: always('AllowDowngrade', boolean, false),
  isUrgent: always('Now', boolean, false),
})

/** GET /skep/upgrade. */
export async function showUpgrade(call: ClusterRequestContext): Promise<void> {
  sendJson(call, 200, upgradeProgress(await readView(call)))
}

/**
 * POST /skep/upgrade/{action}, where the action is `start`, `resume`, `rollback` or `cancel`. The
 * action `check` fails like `start` but changes nothing, so a client can call it before the upload.
 */
export async function steerUpgrade(call: ClusterRequestContext): Promise<void> {
  const { backend } = call.api
  const action = param(call)
  const request = parseAs(upgradeRequest, (await readJson(call)) ?? {})
  const view = await backend.read()
  const { isUrgent } = request
  const change = { ...changeOf(view, action, request), ...(isUrgent && { isUrgent }) }
  // This manager checks the change too, because an older leader could not explain the problem.
  changedUpgrade(view, change)
  if (action === 'check') return sendNothing(call, 204)
  for (const { sha256 } of change.type === 'start' ? change.files : []) {
    if (await backend.agentFiles().has(sha256)) continue
    const text = `this manager does not have the file with the SHA-256 hash "${sha256}"; upload the file first`
    throw new CodedError('failed-precondition', text)
  }
  await backend.submit({ type: 'upgrade.change', change })
  const changed = await readView(call)
  const progress = upgradeProgress(changed)
  const hasBackups = changed.all('node').some(({ data }) => data?.some((each) => each.hasBackups))
  const nodes = change.type === 'cancel' ? [] : progress.Nodes
  const Warnings = [...downgradeWarnings(nodes, hasBackups), ...passwordWarnings(changed, nodes)]
  sendJson(call, 200, { ...progress, Warnings })
}

function changeOf(view: View, action: string, request: UpgradeRequest): UpgradeChange {
  const { files, nodes, skip, monitorNs, isDowngradeAllowed } = request
  const idsOf = (names: readonly string[]): NodeId[] => names.map((name) => findNode(view, name).id)
  const monitor = monitorNs === undefined ? {} : { monitorMs: Math.round(monitorNs / nsPerMs) }
  if (action === 'start' || action === 'check') {
    const nodeIds = nodes.length === 0 ? undefined : idsOf(nodes)
    return { type: 'start', files, isDowngradeAllowed, ...defined({ nodeIds }), ...monitor }
  }
  if (action === 'resume') return { type: 'resume', skipIds: idsOf(skip), ...monitor }
  if (action === 'rollback') return { type: 'rollback', ...monitor }
  if (action === 'cancel') return { type: 'cancel' }
  const text = `"${action}" is not an action of an upgrade; use check, start, resume, rollback or cancel`
  throw new CodedError('not-found', text)
}
