// Implements `stack nodes`, and reads the summary of a fleet for the other listing commands.

import { hasCode } from '../../../core/base/error.ts'
import type { FleetJson } from '../../../core/status/fleet-json.ts'
import type { ApiClient } from '../api.ts'
import type { TaskJson } from '../api-json.ts'
import { type CommandContext, exitError } from '../command.ts'
import { filtersOf } from '../flags/key-value.ts'
import { writeLine } from '../messages.ts'
import { type ListForm, listFormat, writeList } from '../output/list.ts'
import { compareNatural } from '../output/natural-order.ts'

const nodeForm: ListForm = {
  typeName: '*stack.nodeContext',
  headings: {
    ID: 'ID',
    Name: 'NAME',
    State: 'STATE',
    Revision: 'REVISION',
    Message: 'MESSAGE',
    TaskID: 'TASK ID',
  },
  table: 'table {{.ID}}\t{{.Name}}\t{{.State}}\t{{.Revision}}\t{{.Message}}',
}

/** On a terminal, `stack ps` shows the tasks of this many nodes of a fleet. */
export const sampledNodesMax = 5

export async function listStackNodes({ api, args, flags, io }: CommandContext): Promise<undefined> {
  const [stack = ''] = args
  const fleet = await readNodes(api, stack)
  if (fleet === undefined)
    throw exitError(
      `stack ${stack} does not exist, or its manager is too old to list its nodes: see "agent stack ls" and "agent version"`,
      1,
    )
  const { state = [], name = [], revision = [], ...others } = filtersOf(flags.all('filter'))
  const [other] = Object.keys(others)
  if (other !== undefined)
    throw exitError(`invalid filter ${JSON.stringify(other)}: use state, name or revision`, 1)
  const states = Object.keys(fleet.Counts)
  const unknown = state.find((each) => !states.includes(each))
  if (unknown !== undefined)
    throw exitError(`invalid state ${JSON.stringify(unknown)}: use one of ${states.join(', ')}`, 1)
  const rows = fleet.Nodes.map((node) => ({ ...node, Revision: String(node.Revision || '') }))
    .filter(({ State }) => state.length === 0 || state.includes(State))
    .filter(({ Name }) => name.length === 0 || name.some((start) => Name.startsWith(start)))
    .filter(({ Revision }) => revision.length === 0 || revision.includes(Revision))
    .sort((a, b) => compareNatural(a.Name, b.Name))
    .map((fields) => ({ fields }))
  const format = listFormat(nodeForm, {
    format: flags.text('format'),
    isQuiet: flags.isOn('quiet'),
  })
  writeList(io.stdout, { form: nodeForm, format, rows })
  if (fleet.Nodes.length === 0)
    writeLine(
      io.stderr,
      `No node matches a global service of stack ${stack}. "agent stack ps ${stack}" lists its tasks.`,
    )
  return undefined
}

/** Returns undefined for a stack that is no fleet. Docker and older agents have none. */
export async function readFleet(api: ApiClient, stack: string): Promise<FleetJson | undefined> {
  const fleet = await readNodes(api, stack)
  return fleet?.IsFleet ? fleet : undefined
}

async function readNodes(api: ApiClient, stack: string): Promise<FleetJson | undefined> {
  try {
    return await api.get<FleetJson>(`/skep/stacks/${encodeURIComponent(stack)}/nodes`)
  } catch (error) {
    if (hasCode(error, 'not-found', 'not-supported', 'bad-request', 'forbidden')) return undefined
    throw error
  }
}

/** Keeps the tasks of replicated services, and those of the nodes that need attention most. */
export function sampleTasks({ Nodes }: FleetJson, tasks: readonly TaskJson[]): readonly TaskJson[] {
  const order = ['held', 'current', 'updating', 'waiting', 'failed']
  const sorted = Nodes.toSorted(
    (a, b) => order.indexOf(b.State) - order.indexOf(a.State) || compareNatural(a.Name, b.Name),
  )
  const hidden = new Set(sorted.slice(sampledNodesMax).map(({ ID }) => ID))
  return tasks.filter(({ Slot, NodeID = '' }) => Slot || !hidden.has(NodeID))
}
