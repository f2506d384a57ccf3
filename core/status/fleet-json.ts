// Summarizes a fleet in one line, and lists the nodes behind each of its numbers.

import { defined } from '../base/defined.ts'
import type { NodeId } from '../base/id.ts'
import { limits } from '../base/limits.ts'
import { sanitizeText } from '../base/text.ts'
import { formatTime } from '../base/time.ts'
import { secretStateOn } from '../control/node-secrets.ts'
import { type NodeRevision, nodeRevisionsOf } from '../control/version/node-revisions.ts'
import type { FleetNode } from '../control/version/node-states.ts'
import { fleetsOf, nodeStates, nodeStatesOf } from '../control/version/node-states.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { nodeName } from '../object/node.ts'
import type { BoxWait } from '../object/service.ts'
import { windowLabel } from '../object/window.ts'
import { historyOf, servicesOfStack } from '../store/stack-history.ts'
import type { View } from '../store/view.ts'
import { fleetPhrases } from './fleet-phrases.ts'
import type { FleetRow } from './overview.ts'
import { shownDownload } from './task-download.ts'

export interface FleetNodeJson {
  readonly ID: string
  readonly Name: string
  readonly State: FleetNode['state']
  /** The revision that the node runs, or ran when it was last seen. It is 0 if there is none, or if it is unknown. */
  readonly Revision: number
  /** Says why the node has failed or waits, and whether it has fallen back. */
  readonly Message: string
  /** The task that has failed or waits, if any. */
  readonly TaskID: string
  /** Present if the node has not been admitted to the current revision, whatever its state. */
  readonly IsHeld?: true
  /** Present if the leader has recorded why the node is not admitted. */
  readonly Wait?: BoxWait['type'] | 'failure'
  /** The time at which the node's closed update window opens. */
  readonly OpensAt?: string
  /** Present if no older version of the failed service runs in its place. */
  readonly HasOutage?: true
  /** Present if the node is down. Its state is then `offline` or `failed`. */
  readonly IsDown?: true
  /** Present if the node is trying a new value of its own secrets, or keeps the old one because the new one has failed. */
  readonly Secret?: 'trying' | 'rejected'
}

export interface FleetJson extends FleetRow {
  /** The API adds this field, because it also lists the nodes of an ordinary stack. */
  readonly IsFleet?: boolean
  /** The nodes by name. */
  readonly Nodes: readonly FleetNodeJson[]
}

export type FleetSummaryJson = Omit<FleetJson, 'Nodes'>

export function formatFleet(view: View, stack: string, nowMs: number): FleetJson {
  const nodes = nodeStatesOf(view, stack, nowMs)
  const [revisions, services] = [nodeRevisionsOf(view, stack), servicesOfStack(view, stack)]
  return {
    ...summarize(view, stack, nodes),
    Nodes: nodes
      .map((each) => ({
        ...formatNode(each, revisions.get(each.node), downloadOn(view, each.node.id, stack)),
        ...(['current', 'updating', 'held'].includes(each.state) &&
          defined({ Secret: secretStateOn(view, services, each.node, nowMs) })),
      }))
      .sort((a, b) => (a.Name < b.Name ? -1 : 1)),
  }
}

function summarize(view: View, stack: string, nodes: readonly FleetNode[]): FleetSummaryJson {
  const { current = 0, pilot } = historyOf(view, stack) ?? {}
  const groups = Map.groupBy(nodes, ({ state }) => state)
  const countOf = (state: FleetNode['state']): number => groups.get(state)?.length ?? 0
  const fleet = {
    Stack: stack,
    Revision: current,
    ...(pilot && { Pilot: { Constraints: pilot.constraints, Base: pilot.base } }),
    Counts: Object.fromEntries(nodeStates.map((state) => [state, countOf(state)])),
  }
  const phrases = fleetPhrases(fleet).map(({ text }) => text)
  return { ...fleet, Summary: phrases.join(', ') }
}

/** Returns the summaries of all fleets, without their nodes. */
export function formatFleets(view: View, nowMs: number): readonly FleetSummaryJson[] {
  return [...fleetsOf(view).keys()]
    .sort()
    .map((stack) => summarize(view, stack, nodeStatesOf(view, stack, nowMs)))
}

function formatNode(
  entry: FleetNode,
  revision: NodeRevision | undefined,
  download = '',
): FleetNodeJson {
  const { node, state, task, wait } = entry
  const mixture = revision?.isMixed && state === 'held' ? 'it runs parts of several revisions' : ''
  return {
    ID: node.id,
    Name: nodeName(node),
    State: state,
    Revision: revision?.number ?? 0,
    Message: [failureText(entry) || waitText(entry), download, mixture].filter(Boolean).join('; '),
    ...(wait && { Wait: wait.failure === undefined ? wait.type : 'failure' }),
    ...(wait?.opensAtMs && { OpensAt: formatTime(wait.opensAtMs) }),
    TaskID: task?.id ?? '',
    ...(entry.isHeld && { IsHeld: true }),
    ...(entry.hasOutage && { HasOutage: true }),
    ...(node.status.state === 'down' && { IsDown: true }),
  }
}

/** A box downloads the images of a release before it gets the release's tasks. */
function downloadOn(view: View, nodeId: NodeId, stack: string): string | undefined {
  return view
    .tasksOfNode(nodeId)
    .filter(({ serviceLabels }) => serviceLabels[namespaceLabel] === stack)
    .flatMap((task) => shownDownload(view, task)?.message ?? [])[0]
}

/** Says when a held node will start. */
function waitText({ node, state, wait }: FleetNode): string {
  if (state === 'inactive' && node.spec.availability === 'pause')
    return 'it is paused, and takes no new revision until you activate it'
  if (wait?.type === 'restore') return 'it keeps what it runs until the next deployment'
  if (wait?.opensAtMs === undefined || state === 'inactive') return ''
  return wait.opensAtMs === 0
    ? `its label ${windowLabel} is invalid, or the managers do not know the time yet`
    : `its update window opens at ${formatTime(wait.opensAtMs)}`
}

/** Says why the node has failed or waits, and whether it has fallen back. */
export function failureText({ node, reason = '', fallback }: FleetNode): string {
  const outcome =
    fallback?.type === 'blocked'
      ? `; the node does not fall back, because ${fallback.reason}`
      : fallback && '; the node has fallen back to its last good version'
  const absence = reason && node.status.state === 'down' ? '; the node is now offline' : ''
  const pause =
    reason && node.spec.availability === 'pause'
      ? '; the node is paused, and takes no new revision'
      : ''
  return `${sanitizeText(reason, limits.reasonCharactersMax)}${outcome ?? ''}${absence}${pause}`
}
