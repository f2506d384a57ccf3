// Copies the labels of a node into the environment of its tasks, as the service label
// `skep.node-env=VARIABLE=LABEL,...` requests. The leader stores the values in a task when it assigns
// the task. They never change afterwards, and a node needs no manager to start the task again.

import { lookUp } from '../base/look-up.ts'
import type { Labels } from './meta.ts'
import type { Node } from './node.ts'
import type { Task } from './task.ts'

export const nodeEnvLabel = 'skep.node-env'

/** Every task stores its own variables, so these limits are far below those of labels. */
export const nodeEnvLimits = {
  variablesMax: 32,
  nameCharactersMax: 253,
  valueCharactersMax: 1_024,
} as const

export interface NodeVariable {
  readonly name: string
  /** The node label that provides the value. */
  readonly label: string
}

/** Returns the variables that a service's labels request, sorted by name. */
export function nodeVariablesOf(labels: Labels): readonly NodeVariable[] {
  return parseVariables(labels[nodeEnvLabel])
}

export function parseVariables(text: string | undefined): readonly NodeVariable[] {
  if (!text) return []
  return text
    .split(',')
    .map(parseVariable)
    .sort((a, b) => (a.name < b.name ? -1 : 1))
}

function parseVariable(item: string): NodeVariable {
  const [name = '', ...label] = item.split('=')
  return { name: name.trim(), label: label.join('=').trim() }
}

/** Returns the service labels, changed so that they request exactly these variables. */
export function withNodeVariables(labels: Labels, variables: readonly NodeVariable[]): Labels {
  const text = formatVariables(variables)
  if (text === formatVariables(nodeVariablesOf(labels))) return labels
  const { [nodeEnvLabel]: _replaced, ...others } = labels
  return text === '' ? others : { ...others, [nodeEnvLabel]: text }
}

function formatVariables(variables: readonly NodeVariable[]): string {
  return variables.map(({ name, label }) => `${name}=${label}`).join(',')
}

/** Returns the reason why a value of `skep.node-env` or `skep.node-secret` is invalid. */
export function nodeEnvFault(
  text: string,
  { noun, example } = { noun: 'variable', example: 'SHOP' },
): string | undefined {
  const { variablesMax, nameCharactersMax } = nodeEnvLimits
  const items = text.split(',')
  if (items.length > variablesMax)
    return `${items.length} ${noun}s are listed, but the limit is ${variablesMax}; remove some`
  const names = new Set<string>()
  for (const item of items) {
    const { name, label } = parseVariable(item)
    const length = Math.max(name.length, label.length)
    if (length > nameCharactersMax)
      return `a name in "${item.slice(0, 40)}..." has ${length} characters, but the limit is ${nameCharactersMax}; shorten it`
    // Messages put the label into a command for an administrator, so it must be safe in a shell.
    if (!/^[a-z_][\w.-]*$/i.test(name) || !/^\w[\w./-]*$/.test(label))
      return `"${item}" is invalid; write ${noun.toUpperCase()}=LABEL, such as ${example}=site, with only letters, digits, "_", "-" and "." in the names`
    const [, bare] = /^node\.labels\.(.+)/.exec(label) ?? []
    if (bare !== undefined) return `"${item}" has the prefix of a constraint; write ${name}=${bare}`
    if (names.has(name)) return `the ${noun} ${name} is listed twice; remove one entry`
    names.add(name)
  }
  return undefined
}

/** Returns the task with the values that it gets on this node. */
export function withNodeEnv({ spec }: Node, task: Task): Task {
  const nodeEnv = nodeVariablesOf(task.serviceLabels).map(
    ({ name, label }) => `${name}=${lookUp(spec.labels, label) ?? ''}`,
  )
  return nodeEnv.length === 0 ? task : { ...task, nodeEnv }
}

export interface OutdatedVariable extends NodeVariable {
  /** The value that the task has. */
  readonly value: string
  /** The value of the label, or undefined if the label was removed. */
  readonly current: string | undefined
}

/** Returns the variables of an assigned task that differ from the labels of its node. */
export function outdatedVariables(task: Task, nodeLabels: Labels): readonly OutdatedVariable[] {
  return nodeVariablesOf(task.serviceLabels).flatMap(({ name, label }) => {
    const value = task.nodeEnv?.find((each) => each.startsWith(`${name}=`))?.slice(name.length + 1)
    const current = lookUp(nodeLabels, label)
    return value === undefined || value === current ? [] : { name, label, value, current }
  })
}
