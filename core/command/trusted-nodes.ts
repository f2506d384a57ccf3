// Applies the setting `--trusted-nodes` (core/spec/trusted-nodes.ts), and says what it changes.

import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import { CodedError } from '../base/error.ts'
import { detachUntrusted, untrustedAttachments } from '../control/attachments.ts'
import { isOfFleet } from '../control/fleet/records.ts'
import { groupPolicyOf } from '../control/volume/group-policy.ts'
import { volumeUses } from '../control/volume/volume-uses.ts'
import { trackVolumes } from '../control/volume/volumes.ts'
import { supports } from '../object/agent-capability.ts'
import { type ClusterSpec, trustedNodesLabel, trustedNodesOf } from '../object/cluster.ts'
import { listNodes, type Node, nodeName } from '../object/node.ts'
import { oneOffLabel } from '../object/one-off.ts'
import { isGlobal, type ServiceSpec } from '../object/service.ts'
import { mayBeRunning } from '../object/task.ts'
import { claimsOf } from '../object/volume/volume.ts'
import { isTrusted, parseConstraints, satisfiesAll } from '../spec/constraint.ts'
import { constraintsOf, homeConstraint } from '../spec/project-home.ts'
import { withoutStop } from '../spec/stopped.ts'
import {
  isDistrusted,
  isDistrustedFor,
  mayRunOn,
  mustLeave,
  selectAdvice,
} from '../spec/trusted-nodes.ts'
import { allTargets } from '../store/backup-targets.ts'
import type { Draft } from '../store/draft.ts'
import { requireCapability } from '../store/level.ts'
import type { View } from '../store/view.ts'

/** Call this after the cluster's spec has changed from `before`. */
export function followTrustedNodes(draft: Draft, before: ClusterSpec): void {
  const spec = draft.cluster()?.spec
  if (spec?.labels[trustedNodesLabel] === before.labels[trustedNodesLabel]) return
  // Existing volumes are adopted only while the state level is low.
  trackVolumes(draft)
  requireCapability(draft, 'trusted-nodes')
  for (const node of draft.all('node')) draft.put<Node>(withSetting(node, trustedNodesOf(spec)))
  detachUntrusted(draft)
}

export interface TrustPreview {
  readonly untrustedNodes: readonly Node[]
  /** What would stop or be deleted. */
  readonly losses: readonly {
    readonly type: 'task' | 'container' | 'copy'
    readonly name: string
    readonly node: Node
  }[]
  readonly warnings: readonly string[]
}

export function previewTrustedNodes(view: View, trustedNodes: string | undefined): TrustPreview {
  const nodes = view.all('node').map((node) => withSetting(node, trustedNodes))
  const untrustedNodes = nodes.filter((node) => !isTrusted(node))
  const stopped = untrustedNodes.flatMap((node) =>
    view
      .tasksOfNode(node.id)
      .filter(
        (task) => mayBeRunning(task) && mustLeave(view.get('service', task.serviceId), task, node),
      )
      .map((task) => ({ task, node })),
  )
  const uses = volumeUses(view)
  const losses = untrustedNodes.flatMap((node): TrustPreview['losses'] => [
    ...stopped
      .filter((each) => each.node === node)
      .map(({ task }) => ({
        type: 'task' as const,
        name: task.serviceName + (task.slot ? `.${task.slot}` : ''),
        node,
      })),
    ...untrustedAttachments(view, () => node)
      .filter(({ nodeId }) => nodeId === node.id)
      .map(({ name }) => ({ type: 'container' as const, name, node })),
    ...view
      .spreadGroups()
      .filter(({ copies }) => copies.some(({ nodeId }) => nodeId === node.id))
      .filter((group) =>
        groupPolicyOf(view, group, uses).uses.some(({ task }) => isDistrustedFor(task, node)),
      )
      .map(({ names }) => ({ type: 'copy' as const, name: names.join(','), node })),
  ])
  const withData = stopped.flatMap(({ task }) =>
    task.slot > 0 && claimsOf(task).length > 0 ? task.serviceName : [],
  )
  const warnings = settingWarnings(view, nodes, trustedNodes, [...new Set(withData)])
  return { untrustedNodes, losses, warnings }
}

/** `nodes` already have the setting. `withData` names the services whose data is on an untrusted node. */
function settingWarnings(
  view: View,
  nodes: readonly Node[],
  trustedNodes: string | undefined,
  withData: readonly string[],
): readonly string[] {
  const untrustedNodes = nodes.filter((node) => !isTrusted(node))
  const old = nodes.filter((node) => isTrusted(node) && !supports(node, 'trusted-nodes'))
  const orphaned = (view.cluster()?.floatingAddresses ?? []).filter((address) =>
    untrustedNodes.some((node) => isDistrusted(address.constraints, node)),
  )
  const cutOff = allTargets(view).filter(({ target: { location } }) =>
    untrustedNodes.some((node) => nodeName(node) === location.node),
  )
  const isUnmatched =
    trustedNodes !== undefined &&
    !nodes.some((node) => satisfiesAll(parseConstraints([trustedNodes]), node))
  const fleets = view.all('service').filter(({ spec }) => isOfFleet(spec))
  const boxes = nodes.filter(
    (node) =>
      node.spec.role === 'worker' &&
      isTrusted(node) &&
      fleets.some(({ spec }) => mayRunOn(spec, node)),
  )
  const warnings = [
    isUnmatched && `No node satisfies ${trustedNodes}, so only the managers will be trusted.`,
    boxes.length > 0 &&
      `Boxes of a fleet will be trusted (${listNodes(boxes)}), so they get the ports, keys and networks of all services.`,
    ...orphaned.map(
      ({ address }) =>
        `The floating address ${address} will not be offered to untrusted nodes, unless its constraints select them.`,
    ),
    ...cutOff.map(
      ({ name }) =>
        `The backup target ${name} will be unusable, because SKEP_NODE has the host name of an untrusted node. Name a trusted node there, or use the node's ID.`,
    ),
    withData.length > 0 &&
      `The data of ${withData.join(', ')} is on a node that will not be trusted, so those tasks cannot start elsewhere. Move the data first with "agent volume mv".`,
    trustedNodes?.includes('!=') &&
      !/^\s*node\.role/i.test(trustedNodes) &&
      `With ${trustedNodes}, a node that joins without labels is trusted. Prefer a constraint with ==.`,
    trustedNodes !== undefined &&
      old.length > 0 &&
      `The agent of ${listNodes(old)} is too old to refuse the direct connections of other nodes to its tasks. Run "agent upgrade".`,
  ]
  return warnings.flatMap((each) => each || [])
}

/** Call this after a node's labels or role have changed from `before`. */
export function lostTrustWarnings(view: View, before: Node): readonly string[] {
  if (!isTrusted(before) || isTrusted(view.get('node', before.id) ?? before)) return []
  const { losses } = previewTrustedNodes(view, before.trustedNodes)
  const names = losses.flatMap(({ type, name, node }) =>
    node.id === before.id ? `${type} ${name}` : [],
  )
  const lost = names.length === 0 ? '' : `, so it loses ${names.join(', ')}`
  return [`${nodeName(before)} no longer satisfies --trusted-nodes ${before.trustedNodes}${lost}.`]
}

/** Warns if a service probably misses nodes because they are not trusted. */
export function distrustWarnings(view: View, spec: ServiceSpec): readonly string[] {
  const nodes = trustedNodesOf(view.cluster()?.spec) === undefined ? [] : view.all('node')
  const skipped = nodes.filter((node) => isDistrusted(constraintsOf(spec), node))
  if (skipped.length === 0 || (!isGlobal(spec.mode) && nodes.some((node) => mayRunOn(spec, node))))
    return []
  return [
    `Service ${spec.name} does not run on ${listNodes(skipped)}, which --trusted-nodes excludes. To use such a node, ${selectAdvice}.`,
  ]
}

/** Throws `permission-denied` if a one-off job would follow a former task of its service to an untrusted node. */
export function checkTrustOfRun(view: View, job: ServiceSpec): void {
  const spec = view.named('service', job.labels[oneOffLabel] ?? '')?.spec
  if (spec === undefined) return
  const node = view.all('node').find(({ id }) => equal(constraintsOf(job), [homeConstraint(id)]))
  if (node === undefined || isTrusted(node) || mayRunOn(withoutStop(spec), node)) return
  const text = `the last task of ${spec.name} was on ${nodeName(node)}, which is not a trusted node: wait until the service runs elsewhere, or move its data with "agent volume mv"`
  throw new CodedError('permission-denied', text)
}

function withSetting(
  { trustedNodes: _before, ...node }: Node,
  trustedNodes: string | undefined,
): Node {
  return { ...node, ...defined({ trustedNodes }) }
}
