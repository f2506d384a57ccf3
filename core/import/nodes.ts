// Finds the Skep node that runs on the machine of each Swarm node, by comparing host names.

import { shellWord } from '../base/shell-word.ts'
import type { Labels } from '../object/meta.ts'
import type { Findings, ImportInput } from './context.ts'
import type { SeenNode } from './snapshot.ts'

/** The labels that a Skep node lacks. */
export interface LabelStep {
  readonly node: SeenNode
  readonly labels: Labels
}

export function planNodes(
  { swarm, cluster }: ImportInput,
  { obstacles, warnings }: Findings,
): { readonly nodeOf: ReadonlyMap<string, SeenNode>; readonly steps: readonly LabelStep[] } {
  const nodeOf = new Map<string, SeenNode>()
  const steps: LabelStep[] = []
  const keyOf = ({ hostname }: SeenNode): string => hostname.toLowerCase()
  for (const [key, entries] of Map.groupBy(swarm.nodes, keyOf)) {
    // A machine that has left a cluster and joined again keeps its old entry, which is down.
    const ready = entries.filter(({ isReady }) => isReady)
    const matches = cluster.nodes.filter((node) => node.isReady && keyOf(node) === key)
    const [[old = entries[0]], [node]] = [ready, matches]
    if (old === undefined) continue
    const name = old.hostname
    if (ready.length > 1 || matches.length > 1) {
      obstacles.push(
        `Several nodes have the host name ${name}, so they cannot be matched. Give each machine its own host name.`,
      )
    } else if (node === undefined && old.isReady) {
      const remedy = cluster.nodes.some((each) => keyOf(each) === key)
        ? 'Start its agent. If the machine is off, wait until Swarm shows it as down too.'
        : 'Run "agent join" on that machine.'
      obstacles.push(`The Swarm's node ${name} is not a ready node of Skep. ${remedy}`)
    }
    if (node === undefined) continue
    const labels = Object.entries(old.spec.labels).filter(
      ([label, value]) => node.spec.labels[label] !== value,
    )
    for (const [label, value] of labels.filter(([each]) => Object.hasOwn(node.spec.labels, each))) {
      obstacles.push(
        `The label ${label} of ${name} has another value in Skep. To replace it, run "agent node update --label-add ${shellWord(`${label}=${value}`)} ${shellWord(name)}".`,
      )
    }
    const { availability } = old.spec
    if (availability !== 'active' && node.spec.availability === 'active') {
      warnings.push(
        `${name} takes no tasks in Swarm, but is active in Skep. To change that, run "agent node update --availability ${availability} ${shellWord(name)}".`,
      )
    }
    if (old.spec.role === 'manager' && node.spec.role !== 'manager') {
      warnings.push(
        `${name} is a manager in Swarm, but a worker in Skep. To change that, run "agent node promote ${shellWord(name)}".`,
      )
    }
    if (labels.length > 0) steps.push({ node, labels: Object.fromEntries(labels) })
    const spec = { ...node.spec, labels: { ...node.spec.labels, ...old.spec.labels } }
    for (const { id } of entries) nodeOf.set(id, { ...node, spec })
  }
  return { nodeOf, steps }
}
