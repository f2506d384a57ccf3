// Resolves the two names of `agent node replace`. Machines from one disk image have the same host name,
// so a name means the lost node in the first place, and the ready node in the second place.

import { CodedError } from '../../base/error.ts'
import { asId, type NodeId } from '../../base/id.ts'
import { nodeName } from '../../object/node.ts'
import type { NodePair } from '../../object/node-replacement.ts'
import type { View } from '../../store/view.ts'
import { replaceableNodesOf } from './former-node.ts'

interface Candidate {
  readonly id: NodeId
  readonly hostname: string
  readonly state: string
}

/** A shorter name would match the beginning of an ID by chance. */
const prefixCharactersMin = 4
const listedNodesMax = 8

/** Throws `not-found`, or `invalid-argument` if a name is ambiguous. */
export function findPair(view: View, oldName: string, newName: string): NodePair {
  const members = view
    .all('node')
    .map((node) => ({ id: node.id, hostname: nodeName(node), state: node.status.state }))
  const newId = choose(members, newName, ({ state }) => state === 'ready')
  const begun = view.get('node', newId)?.replacement
  if (begun !== undefined && isNamed({ id: begun.oldId, hostname: begun.oldHostname }, oldName))
    return { oldId: begun.oldId, newId }
  const removed = replaceableNodesOf(view).map(({ id, hostname }) => ({
    id,
    hostname,
    state: 'removed',
  }))
  const isLost = ({ id, state }: Candidate): boolean => id !== newId && state !== 'ready'
  return { oldId: choose([...members, ...removed], oldName, isLost), newId }
}

function choose(
  all: readonly Candidate[],
  name: string,
  isSuitable: (node: Candidate) => boolean,
): NodeId {
  if (all.some(({ id }) => id === name)) return asId<NodeId>(name)
  const named = all.filter((each) => isNamed(each, name))
  const meant = named.some(isSuitable) ? named.filter(isSuitable) : named
  if (meant[0] === undefined)
    throw new CodedError('not-found', `node ${name} not found; see "agent node ls"`)
  if (meant.length === 1) return meant[0].id
  const choices = meant.slice(0, listedNodesMax).map(({ id, state }) => `${id} (${state})`)
  const text = `the name ${name} fits ${meant.length} nodes, such as ${choices.join(', ')}; use the ID, which "agent info" shows on the machine`
  throw new CodedError('invalid-argument', text)
}

function isNamed({ id, hostname }: Omit<Candidate, 'state'>, name: string): boolean {
  return (
    [id, hostname].includes(name) || (name.length >= prefixCharactersMin && id.startsWith(name))
  )
}
