// Implements `agent node readmit`, with which an administrator takes back a node that the restored state lacks.
// readmit.ts handles the nodes that present a join token instead.

import { present } from '../base/assert.ts'
import { CodedError } from '../base/error.ts'
import type { Cluster } from '../object/cluster.ts'
import { isTrusted } from '../spec/constraint.ts'
import type { Draft } from '../store/draft.ts'
import type { Command, CommandAnswer } from './command.ts'
import type { CommandContext } from './context.ts'
import { joinNode, updateNode } from './node.ts'
import { lostTrustWarnings } from './trusted-nodes.ts'

/** Adds the node with the administrator's labels. The caller has checked its certificate with `isUndecided`. */
export function readmitNode(
  draft: Draft,
  { id, key, rotation, labels }: Extract<Command, { type: 'node.readmit' }>,
  context: CommandContext,
): CommandAnswer {
  const cluster = present(draft.cluster(), 'the cluster')
  const { restored } = cluster
  if (restored === undefined || draft.get('node', id) !== undefined)
    throw new CodedError('conflict', `node ${id} needs no re-admission: see "agent node ls"`)
  // The node keeps its certificate, which must no longer count as undecided if the node is removed.
  draft.put<Cluster>({ ...cluster, restored: { ...restored, nodeIds: [...restored.nodeIds, id] } })
  const member = { id, role: 'worker', keys: { worker: key }, availability: 'active' } as const
  joinNode(draft, { type: 'node.join', ...member, address: '', rotation })
  const bare = present(draft.get('node', id), 'the node')
  const [{ version }, spec] = [bare, { ...bare.spec, labels }]
  const answer = updateNode(draft, { type: 'node.update', id, version, spec }, context)
  // The node has never been without its labels, so it loses no trust.
  const needless = lostTrustWarnings(draft, bare)
  const warnings = answer.warnings.filter((each) => !needless.includes(each))
  if (bare.trustedNodes === undefined || !isTrusted({ ...bare, spec })) return { id, warnings }
  const text = `node ${id} satisfies --trusted-nodes, so it can receive any service with its secrets`
  if (Object.keys(labels).length > 0)
    return { id, warnings: [...warnings, `With these labels, ${text}.`] }
  const remedy = 'give each of its labels with --label KEY=VALUE'
  throw new CodedError('failed-precondition', `without labels, ${text}: ${remedy}`)
}
