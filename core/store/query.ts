// Implements the API's filters (`filters={"name":["web"]}`) and object references. A reference is
// resolved as a full ID, then as a name, and then as a unique ID prefix.
//
// An object must match every filter of a request, and any one value of each filter. Label filters
// are the exception: all requested labels must be present.

import { CodedError } from '../base/error.ts'
import type { Labels } from '../object/meta.ts'
import { matchId } from '../object/name-meaning.ts'
import { hasLeft, type Node } from '../object/node.ts'
import type { Config, Secret } from '../object/secret.ts'
import type { Service } from '../object/service.ts'
import { type Task, taskName, taskStates } from '../object/task.ts'
import type { View } from './view.ts'

/** Maps each filter name to its requested values. */
export type QueryFilters = ReadonlyMap<string, ReadonlySet<string>>

/**
 * Parses the `filters` parameter in either of the API's forms, {"a":["x"]} and {"a":{"x":true}}.
 * Throws `bad-request` with the message `invalid filter`.
 */
export function parseFilters(text: string | undefined): QueryFilters {
  const filters = new Map<string, ReadonlySet<string>>()
  if (text === undefined || text === '') return filters
  const parsed = parseJson(text)
  if (parsed === null) return filters
  if (typeof parsed !== 'object' || Array.isArray(parsed)) throw invalidFilter()
  for (const [name, values] of Object.entries(parsed)) filters.set(name, filterValues(values))
  return filters
}

function parseJson(text: string): unknown {
  try {
    return JSON.parse(text)
  } catch {
    throw invalidFilter()
  }
}

function filterValues(values: unknown): ReadonlySet<string> {
  if (values === null) return new Set()
  if (Array.isArray(values)) {
    if (!values.every((value) => typeof value === 'string')) throw invalidFilter()
    return new Set(values)
  }
  if (typeof values !== 'object') throw invalidFilter()
  const entries = Object.entries(values as object)
  if (!entries.every(([, isOn]) => typeof isOn === 'boolean')) throw invalidFilter()
  return new Set(entries.map(([value]) => value))
}

function invalidFilter(name?: string): CodedError {
  return new CodedError(
    'bad-request',
    name === undefined ? 'invalid filter' : `invalid filter '${name}'`,
  )
}

/** Throws `bad-request`, with Docker's message, if a filter is not in the accepted list. */
export function checkFilters(filters: QueryFilters, accepted: readonly string[]): void {
  for (const name of filters.keys()) if (!accepted.includes(name)) throw invalidFilter(name)
}

/**
 * Returns the value of a boolean filter, or undefined if it is absent. Throws `bad-request` with
 * Docker's message.
 */
export function readSwitch(filters: QueryFilters, name: string): boolean | undefined {
  const values = [...(filters.get(name) ?? [])]
  const [value = ''] = values
  if (values.length === 0) return undefined
  if (values.length === 1 && ['true', '1'].includes(value)) return true
  if (values.length === 1 && ['false', '0'].includes(value)) return false
  throw new CodedError('bad-request', `invalid filter '${name}=[${values.join(' ')}]'`)
}

/** Reports whether the filter is absent or contains the value. */
export function matchesExactly(filters: QueryFilters, name: string, value: string): boolean {
  const values = filters.get(name)
  return values === undefined || values.size === 0 || values.has(value)
}

/** Reports whether the filter is absent or one of its values is a prefix of the text. */
export function matchesPrefix(filters: QueryFilters, name: string, text: string): boolean {
  const values = filters.get(name)
  if (values === undefined || values.size === 0) return true
  if (values.size <= text.length) return [...values].some((prefix) => text.startsWith(prefix))
  for (let length = 0; length <= text.length; length++)
    if (values.has(text.slice(0, length))) return true
  return false
}

/** Reports whether every requested label (`key` or `key=value`) is present. */
export function matchesLabels(filters: QueryFilters, name: string, labels: Labels): boolean {
  for (const wanted of filters.get(name) ?? []) {
    const at = wanted.indexOf('=')
    const key = at < 0 ? wanted : wanted.slice(0, at)
    const value = at < 0 ? '' : wanted.slice(at + 1)
    const found = Object.hasOwn(labels, key) ? labels[key] : undefined
    if (found === undefined || (value !== '' && value !== found)) return false
  }
  return true
}

/**
 * Applies the filters of GET /nodes. `name` matches the hostname, `label` matches engine labels,
 * and `node.label` matches node labels.
 */
export function nodesOf(view: View, filters: QueryFilters): readonly Node[] {
  checkFilters(filters, ['name', 'id', 'label', 'role', 'membership', 'node.label'])
  checkWords(filters, 'role', ['worker', 'manager'])
  checkWords(filters, 'membership', ['accepted', 'pending'])
  const roles = lowered(filters, 'role')
  const isPendingOnly = [...lowered(filters, 'membership')].join() === 'pending'
  return inOrder(view.all('node')).filter(
    (node) =>
      !isPendingOnly &&
      matchesPrefix(filters, 'name', node.description?.hostname ?? '') &&
      matchesPrefix(filters, 'id', node.id) &&
      matchesLabels(filters, 'label', node.description?.engine.labels ?? {}) &&
      matchesLabels(filters, 'node.label', node.spec.labels) &&
      (roles.size === 0 || roles.has(node.spec.role)),
  )
}

/** Applies the filters of GET /services. */
export function servicesOf(view: View, filters: QueryFilters): readonly Service[] {
  checkFilters(filters, ['name', 'id', 'label', 'mode', 'runtime'])
  return inOrder(view.all('service')).filter(
    (service) =>
      matchesPrefix(filters, 'name', service.spec.name) &&
      matchesPrefix(filters, 'id', service.id) &&
      matchesLabels(filters, 'label', service.spec.labels) &&
      matchesExactly(filters, 'mode', service.spec.mode.type) &&
      matchesExactly(filters, 'runtime', service.spec.task.runtime ?? 'container'),
  )
}

/**
 * Applies the filters of GET /tasks. Throws `not-found` or `bad-request` if a service or node reference
 * is unknown or ambiguous. Docker's CLI uses `_up-to-date` to select tasks with the newest spec.
 */
export function tasksOf(
  view: View,
  filters: QueryFilters,
  isUpToDate: (task: Task) => boolean,
): readonly Task[] {
  checkFilters(filters, [
    'name',
    'id',
    'label',
    'service',
    'node',
    'desired-state',
    '_up-to-date',
    'runtime',
  ])
  const services = [...(filters.get('service') ?? [])].map((at) => findService(view, at).id)
  const nodes = [...(filters.get('node') ?? [])].map((at) => findNode(view, at).id)
  checkWords(filters, 'desired-state', taskStates)
  const states = lowered(filters, 'desired-state')
  const candidates =
    services.length > 0
      ? [...new Set(services)].flatMap((id) => view.tasksOfService(id))
      : nodes.length > 0
        ? [...new Set(nodes)].flatMap((id) => view.tasksOfNode(id))
        : view.all('task')
  const isUpToDateOnly = (filters.get('_up-to-date')?.size ?? 0) > 0
  return inOrder(candidates).filter(
    (task) =>
      task.downloadFor === undefined &&
      matchesPrefix(filters, 'name', taskName(task)) &&
      matchesPrefix(filters, 'id', task.id) &&
      matchesLabels(filters, 'label', task.serviceLabels) &&
      (nodes.length === 0 || (task.nodeId !== undefined && nodes.includes(task.nodeId))) &&
      (states.size === 0 || states.has(task.desiredState)) &&
      matchesExactly(filters, 'runtime', task.spec.runtime ?? 'container') &&
      (!isUpToDateOnly || isUpToDate(task)),
  )
}

/** Applies the filters of GET /secrets. */
export function secretsOf(view: View, filters: QueryFilters): readonly Secret[] {
  return filesOf(view.all('secret'), filters)
}

/** Applies the filters of GET /configs. */
export function configsOf(view: View, filters: QueryFilters): readonly Config[] {
  return filesOf(view.all('config'), filters)
}

/**
 * Filters secrets or configs. An item needs to match only one of the filters `names`, `name` and
 * `id`.
 */
function filesOf<Item extends Secret | Config>(
  items: readonly Item[],
  filters: QueryFilters,
): readonly Item[] {
  checkFilters(filters, ['names', 'name', 'id', 'label'])
  const isAsked = (key: string): boolean => (filters.get(key)?.size ?? 0) > 0
  const isAny = !isAsked('names') && !isAsked('name') && !isAsked('id')
  return inOrder(items).filter(
    ({ id, spec }) =>
      (isAny ||
        (isAsked('names') && matchesExactly(filters, 'names', spec.name)) ||
        (isAsked('name') && matchesPrefix(filters, 'name', spec.name)) ||
        (isAsked('id') && matchesPrefix(filters, 'id', id))) &&
      matchesLabels(filters, 'label', spec.labels),
  )
}

/** Throws `bad-request` unless each value of the filter is one of `words`, ignoring case. */
function checkWords(filters: QueryFilters, name: string, words: readonly string[]): void {
  for (const value of filters.get(name) ?? []) {
    if (value !== '' && !words.includes(value.toLowerCase())) {
      throw new CodedError('bad-request', `Invalid ${name} filter: '${value}'`)
    }
  }
}

function lowered(filters: QueryFilters, name: string): ReadonlySet<string> {
  return new Set([...(filters.get(name) ?? [])].map((value) => value.toLowerCase()).filter(Boolean))
}

/** Sorts by ID as Swarm does, so that the order is stable. */
function inOrder<Item extends { readonly id: string }>(items: Iterable<Item>): readonly Item[] {
  return [...items].sort((a, b) => (a.id < b.id ? -1 : a.id > b.id ? 1 : 0))
}

/**
 * Finds a service by ID, name or ID prefix. Throws `not-found`, or `bad-request` if the reference is
 * ambiguous.
 */
export function findService(view: View, reference: string): Service {
  const exact = view.get('service', reference) ?? view.named('service', reference)
  if (exact !== undefined) return exact
  return find({ kind: 'service', reference }, view.all('service'), (service) => service.spec.name)
}

/**
 * Finds a node by ID, hostname or ID prefix. Throws `not-found`, or `bad-request` if the reference is
 * ambiguous.
 */
export function findNode(view: View, reference: string): Node {
  const exact = view.get('node', reference)
  if (exact !== undefined) return exact
  const nodes = view.all('node')
  const hostnameOf = (node: Node): string | undefined => node.description?.hostname
  // A machine that left the cluster and rejoined appears as two nodes with the same hostname, so
  // the node that has left is skipped. A node that is only down is not skipped. Otherwise another
  // node could impersonate it by choosing the same hostname.
  const isThere = nodes.some((node) => hostnameOf(node) === reference && !hasLeft(node))
  const meant = isThere ? nodes.filter((node) => !hasLeft(node)) : nodes
  const found = find({ kind: 'node', reference }, meant, hostnameOf)
  if (!resemblesOtherId(nodes, found, reference)) return found
  const text = `node ${reference} is ambiguous: it is both a hostname and a prefix of another node's ID`
  throw new CodedError('bad-request', text)
}

/** A node could impersonate another node by setting its own hostname to a prefix of that node's ID. */
export function resemblesOtherId(nodes: readonly Node[], node: Node, name: string): boolean {
  const isMeant = ({ id }: Node): boolean => id !== node.id && id.startsWith(name)
  return name.length >= typedCharactersMin && nodes.some(isMeant)
}

/**
 * The minimum length of a hostname that is compared with node IDs. A shorter hostname would match
 * the start of many IDs by chance.
 */
const typedCharactersMin = 4

/**
 * Finds a task by ID, name (service.slot.id) or ID prefix, or by the ID of its container, in full or
 * as listings shorten it. Throws the same errors as findService.
 */
export function findTask(view: View, reference: string): Task {
  const exact =
    view.get('task', reference) ??
    view
      .tasksOfContainer(reference)
      .find(({ status }) => matchId(reference, status.container?.id) === 'id')
  if (exact !== undefined) return exact
  return find({ kind: 'task', reference }, view.all('task'), taskName)
}

/** Finds a secret by ID, name or ID prefix. Throws the same errors as findService. */
export function findSecret(view: View, reference: string): Secret {
  const exact = view.get('secret', reference) ?? view.named('secret', reference)
  if (exact !== undefined) return exact
  return find({ kind: 'secret', reference }, view.all('secret'), (secret) => secret.spec.name)
}

/** Finds a config by ID, name or ID prefix. Throws the same errors as findService. */
export function findConfig(view: View, reference: string): Config {
  const exact = view.get('config', reference) ?? view.named('config', reference)
  if (exact !== undefined) return exact
  return find({ kind: 'config', reference }, view.all('config'), (config) => config.spec.name)
}

/**
 * Finds a network by ID, name or ID prefix, and returns its ID. Throws the same errors as
 * findService.
 */
export function findNetworkId(view: View, reference: string): string {
  const exact = view.get('network', reference) ?? view.named('network', reference)
  if (exact !== undefined) return exact.id
  const networks = view.all('network')
  return find({ kind: 'network', reference }, networks, (network) => network.spec.name).id
}

function find<Item extends { readonly id: string }>(
  asked: { readonly kind: string; readonly reference: string },
  items: readonly Item[],
  nameOf: (item: Item) => string | undefined,
): Item {
  const { kind, reference } = asked
  const named = items.filter((item) => nameOf(item) === reference)
  const fitting = named.length > 0 ? named : items.filter((item) => item.id.startsWith(reference))
  if (fitting.length > 1) {
    throw new CodedError(
      'bad-request',
      `${kind} ${reference} is ambiguous (${fitting.length} matches found)`,
    )
  }
  const [only] = fitting
  if (only === undefined) throw new CodedError('not-found', `${kind} ${reference} not found`)
  return only
}

/**
 * The task counts in a service's `ServiceStatus`. Service lists include them if the request has
 * `status=true`.
 */
export interface ServiceCounts {
  readonly running: number
  readonly desired: number
  readonly completed: number
}
