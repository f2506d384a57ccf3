// Reports the boxes of a fleet that stay behind although nothing has failed. A box that simply waits for its
// window or its turn is not a problem.

import { indexBy } from '../base/maps.ts'
import { shellWord } from '../base/shell-word.ts'
import { isLackingOn } from '../control/fleet/records.ts'
import type { FleetNode } from '../control/version/node-states.ts'
import { isFrozenOn, keptOn } from '../control/version/node-version.ts'
import { isDownloading } from '../control/version/slot-state.ts'
import { isAvailable, nodeName } from '../object/node.ts'
import type { Service } from '../object/service.ts'
import { windowLabel } from '../object/window.ts'
import { isStopped } from '../spec/stopped.ts'
import type { View } from '../store/view.ts'
import type { FoundCondition } from './condition.ts'
import { failureText } from './fleet-json.ts'
import { configuredWaitMs, patienceMs } from './service-progress.ts'
import { formatNames } from './wording.ts'

/** One opening may pass because the release came at its end, or the waves were slow. */
const missedOpeningsMin = 2

interface Kind {
  readonly name: string
  readonly applies: (entry: FleetNode, services: readonly Service[]) => boolean
  readonly describe: (stack: string, nodes: string, first: FleetNode) => string
  readonly help: string
  readonly isUrgent?: boolean
}

const kinds: readonly Kind[] = [
  {
    name: 'restore',
    applies: ({ node, state, wait }, services) =>
      services.some((each) => isFrozenOn(each, node.id)) &&
      !services.some((each) => isLackingOn(each, node.id)) &&
      (state === 'updating' || wait?.type === 'restore' || wait?.failure !== undefined),
    describe: (stack, nodes) =>
      `The cluster state was restored, so ${stack} keeps what it runs on ${nodes}, and the managers neither see nor change it there`,
    help: 'Deploy the latest files of the stack, which restarts it on each node in its update window. To list the nodes, run:',
  },
  {
    name: 'lacking',
    applies: ({ node }, services) =>
      isAvailable(node) &&
      services.some((each) => isLackingOn(each, node.id) && !isStopped(each.spec)),
    describe: (stack, nodes) =>
      `Services of ${stack} are not running on ${nodes}, because the old version cannot start again, and the latest release has not begun there`,
    help: 'Deploy a working release of the stack. To list the nodes, run:',
    isUrgent: true,
  },
  {
    name: 'obstacle',
    applies: ({ state, wait }) =>
      state === 'waiting' &&
      wait?.failure === undefined &&
      /^(unfit|unprepared|download)$/.test(wait?.type ?? ''),
    describe: (stack, nodes, first) =>
      `The latest release of ${stack} cannot begin on ${nodes}: ${failureText(first)}`,
    help: 'The old version keeps running. To list the nodes, run:',
  },
  {
    name: 'window',
    applies: ({ state, wait }) =>
      state === 'held' &&
      wait?.type === 'window' &&
      (wait.opensAtMs === 0 || (wait.openedCount ?? 0) >= missedOpeningsMin),
    describe: (stack, nodes) => `Releases of ${stack} keep missing the update window of ${nodes}`,
    help: `Choose a longer label ${windowLabel}, for a time at which the node is online, or deploy with --now. To list the nodes, run:`,
  },
]

export function findHoldConditions(
  view: View,
  stack: string,
  services: readonly Service[],
  nodes: readonly FleetNode[],
): readonly FoundCondition[] {
  return kinds.flatMap(({ name, applies, describe, help, isUrgent = false }) => {
    const found = nodes.filter((each) => applies(each, services))
    const [first] = found
    if (first === undefined) return []
    const names = formatNames(found.map(({ node }) => nodeName(node)).sort())
    const owner = services.find(({ hold }) => hold?.waits?.[first.node.id])
    const sinceMs = owner?.updatedAtMs ?? first.node.updatedAtMs
    // A large image may take hours on a slow link, which is normal while it is arriving.
    const isArriving = ({ node }: FleetNode): boolean =>
      view.tasksOfNode(node.id).some((task) => task.downloadFor && isDownloading({ task }))
    const isSlow = found.every(({ wait }) => wait?.type === 'download')
    const nextTurnMs = Math.max(
      ...services.flatMap((each) =>
        keptOn(each, first.node.id) && !each.job ? each.updatedAtMs + configuredWaitMs(each) : [],
      ),
    )
    return {
      // The wait for a turn is normal while the waves advance.
      ...(found.every(({ state }) => state === 'updating') && {
        expectedUntilMs: nextTurnMs + patienceMs,
      }),
      ...(isSlow && { expectedUntilMs: found.every(isArriving) ? Infinity : sinceMs + patienceMs }),
      id: `task-waits:${stack}:${name}`,
      kind: 'task-waits',
      subject: stack,
      ...(owner && { serviceId: owner.id }),
      title: `${stack} is held on ${names}`,
      message: describe(stack, names, first),
      sinceMs,
      isUrgent,
      follows: [],
      help,
      command: `agent stack nodes ${shellWord(stack)}`,
    }
  })
}

/** Reports the fleets that boxes run although the restored cluster state lacks them. */
export function findUnknownFleets(view: View): readonly FoundCondition[] {
  const keepers = indexBy(view.all('node'), ({ keptStacks = [] }) => keptStacks)
  return [...keepers].map(([stack, nodes]): FoundCondition => {
    const names = formatNames(nodes.map(nodeName).sort())
    return {
      id: `task-waits:${stack}:unknown`,
      kind: 'task-waits',
      subject: stack,
      title: `${stack} is held on ${names}`,
      message: `The restored cluster state lacks the stack ${stack} for ${names}. It keeps running there without backups, and the managers neither see nor change it`,
      sinceMs: Math.min(...nodes.map(({ updatedAtMs }) => updatedAtMs)),
      isUrgent: false,
      follows: [],
      help: 'Deploy the latest files of the stack, and give those nodes the labels that it selects. To stop the stack instead, drain those nodes and activate them again.',
    }
  })
}
