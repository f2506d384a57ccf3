// Decides how the project's paths reach the nodes of a stack with x-skep-each-node. The decisions are
// those for a home that lacks the project (bind-home.ts), except that each node makes its own copy of
// a writable path from the initial files (core/object/initial-files.ts).

import { parseInitialTarget } from '../../object/initial-files.ts'
import { isWithin } from '../../object/volume/task-storage.ts'
import {
  type Delivery,
  type DeliveryContext,
  type DeployedBinds,
  deliveriesOf,
  type HostNode,
  nodePath,
  type Placed,
  possibleSources,
} from './bind-home.ts'
import { type BindUse, hasContent, isLocalFile } from './bind-uses.ts'
import type { InitialCopy } from './sent-files.ts'

interface EachNodeContext extends Omit<DeliveryContext, 'home' | 'hasCopies'> {
  readonly uses: readonly BindUse[]
  readonly nodes: readonly HostNode[]
  readonly deployed: ReadonlyMap<string, DeployedBinds>
}

export function placeOnEachNode(around: EachNodeContext): readonly Placed[] {
  const { stack, uses, deployed } = around
  const sentBefore = [...deployed.values()]
    .flatMap(({ fileTargets }) => fileTargets.flatMap((each) => parseInitialTarget(each) ?? []))
    .flatMap(({ root, type, path }) => (type === 'file' ? `${root}${path}` : []))
  const copies: InitialCopy[] = []
  const withCopy = (use: BindUse, delivery: Delivery): Delivery => {
    if (delivery.type !== 'kept' || use.name === undefined) return delivery
    const { source } = delivery
    if (!isWithin(source, nodePath(stack, 'data', '.'))) return delivery
    // Whichever service starts first creates the outermost path, and `deliveriesOf` lists that first.
    const outer = copies.find((each) => isWithin(source, each.source) && each.tree.files.length > 0)
    if (outer !== undefined) return { type: 'kept', source, initial: outer }
    const hadFiles = sentBefore.some((each) => isWithin(each, source))
    const own = ownCopy(use, { source, hadFiles }, around)
    if (own.type === 'kept' && own.initial !== undefined) copies.push(own.initial)
    return own
  }
  const deliveries = deliveriesOf(uses, { ...around, home: newNode(around), hasCopies: false })
  return [...deliveries].map(([use, each]) => ({
    use,
    delivery: withCopy(use, each),
    home: undefined,
  }))
}

function ownCopy(
  use: BindUse,
  { source, hadFiles }: { readonly source: string; readonly hadFiles: boolean },
  { remembered, readTree }: EachNodeContext,
): Delivery {
  const { name = '', path } = use
  if (hadFiles && !hasContent(use)) return { type: 'absent' }
  if (use.local === 'missing') return { type: 'kept', source }
  // Files that appear in a directory that began empty are usually a developer's own data.
  const isEmpty =
    !hasContent(use) || (remembered.get(name) === source && !hadFiles && !isLocalFile(use))
  const kept = { type: 'kept', source, isCopyIgnored: isEmpty && hasContent(use) } as const
  // Only a writer depends on the owner of an empty directory, and has the grant for initial files.
  if (isEmpty && !use.isWritable) return kept
  const whole = readTree(path)
  if (typeof whole === 'string') return isEmpty ? kept : { type: 'unsendable', reason: whole }
  const tree = isEmpty ? { files: [], directories: whole.directories?.slice(0, 1) ?? [] } : whole
  return { ...kept, initial: { name, path, source, tree } }
}

/**
 * Returns a node that has just joined. It knows the stack's directories that any node has used, so
 * that a deployment after `stack rm` mounts the same ones.
 */
function newNode(around: EachNodeContext): HostNode {
  const { stack, uses, nodes } = around
  const own = uses.flatMap(({ name }) =>
    name === undefined ? [] : [nodePath(stack, 'data', name), nodePath(stack, 'written', name)],
  )
  const none = new Set<string>()
  return {
    id: '',
    name: '',
    isSelf: false,
    hasDocker: false,
    // A deploy key copies nothing, so that it needs no grant for a file that lacks ":ro".
    takesFiles: nodes.some(({ takesFiles }) => takesFiles),
    state: '',
    kinds: new Map(
      uses.flatMap((use) => possibleSources(use, around)).map((path) => [path, 'missing']),
    ),
    recorded: new Set(own.filter((path) => nodes.some(({ recorded }) => recorded.has(path)))),
    running: none,
    allowed: none,
    suitable: none,
  }
}
