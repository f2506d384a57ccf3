// A Layer is a set of writes and removals, with the indexes that readers need. The committed state
// is the bottom layer, the leader's proposals are above it, and a draft is on top. An object in a
// higher layer hides the same object in lower layers (copy on write).

import { asId, type ServiceId } from '../base/id.ts'
import { lacksTap } from '../object/node-scope.ts'
import type { ClusterObject, ObjectKind, ObjectOf } from '../object/object.ts'
import { versionLabel } from '../object/secret.ts'
import type { Service } from '../object/service.ts'
import type { Task } from '../object/task.ts'
import { mayAffectHosts } from '../proxy-labels/foreign-routes.ts'
import type { NamedKind, View } from './view.ts'

/**
 * A layer's entry for one ID, with the log index that wrote it. `object` is undefined if the object
 * was removed.
 */
interface Mark {
  readonly index: number
  readonly object: ClusterObject | undefined
}

type IdSets = Map<string, Set<string>>

/** The task indexes: by service, node, network and short container ID, and waiting tasks by service. */
export type TaskIndex = 'service' | 'node' | 'network' | 'container' | 'pending' | 'dependency'

/** The lists that a layer keeps: all objects of a kind, and the tasks of a service or node. */
type ListIndex = 'kind' | 'service' | 'node'

/** No node has this ID. */
const spreadKey = '*'
const noMark: Mark = { index: 0, object: undefined }
const noMarks: ReadonlyMap<string, Mark> = new Map()

export class Layer {
  // The map for each kind of object is created on first use. This saves work, because every command
  // gets its own layer and most commands write only one object.
  readonly #marks = new Map<ObjectKind, Map<string, Mark>>()
  /** Maps names to IDs, for each kind that has unique names. */
  readonly #names = new Map<ObjectKind, Map<string, string>>()
  /** Indexes nodes, secrets and volume groups by the results of `keysOf`. */
  readonly #keyed = new Map<ObjectKind, IdSets>()
  readonly #tasks = new Map<TaskIndex, IdSets>()
  /**
   * Maps each node ID to a cache token. The token is replaced whenever this layer changes one of
   * the node's tasks.
   */
  readonly #turns = new Map<string, object>()
  /** The results of `list`. A list is dropped when an object enters or leaves it. */
  readonly #lists = new Map<ListIndex, Map<string, readonly ClusterObject[]>>()
  #servicesWithHosts: Set<string> | undefined
  /**
   * A cache token. It is replaced whenever this layer changes a service that has host name labels.
   */
  #turnOfHosts: object | undefined

  #taskWrites = 0

  /** Increases whenever this layer changes a task. */
  get taskWrites(): number {
    return this.#taskWrites
  }

  marks(kind: ObjectKind): ReadonlyMap<string, Mark> {
    return this.#marks.get(kind) ?? noMarks
  }

  mark(kind: ObjectKind, id: string): Mark | undefined {
    return this.#marks.get(kind)?.get(id)
  }

  idNamed(kind: NamedKind, name: string): string | undefined {
    return this.#names.get(kind)?.get(name)
  }

  taskIds(of: TaskIndex, id: string): ReadonlySet<string> | undefined {
    return this.#tasks.get(of)?.get(id)
  }

  /** Returns this layer's own objects. The array stays the same until one of them changes. */
  list(of: ListIndex, key: string): readonly ClusterObject[] {
    const known = this.#lists.get(of)?.get(key)
    if (known !== undefined) return known
    const marks = this.marks(of === 'kind' ? (key as ObjectKind) : 'task')
    const list: ClusterObject[] = []
    for (const id of of === 'kind' ? marks.keys() : (this.taskIds(of, key) ?? [])) {
      const { object } = marks.get(id) ?? noMark
      if (object !== undefined) list.push(object)
    }
    if (list.length > 0) tableIn(this.#lists, of).set(key, list)
    return list
  }

  taskGroups(of: TaskIndex): Iterable<readonly [string, ReadonlySet<string>]> {
    return this.#tasks.get(of) ?? []
  }

  keyedIds(kind: ObjectKind, key: string): Iterable<string> {
    return this.#keyed.get(kind)?.get(key) ?? []
  }

  turnOfNode(id: string): object | undefined {
    return this.#turns.get(id)
  }

  get servicesWithHosts(): Iterable<string> {
    return this.#servicesWithHosts ?? []
  }

  get turnOfHosts(): object | undefined {
    return this.#turnOfHosts
  }

  /**
   * Replaces all cache tokens of this layer. This invalidates two kinds of cached results: those
   * about each node's tasks, and those about host names.
   */
  invalidateTokens(): void {
    this.#turnOfHosts &&= {}
    for (const id of this.#turns.keys()) this.#turns.set(id, {})
  }

  /**
   * Stores the object as of the given log index. `hidden` is the previously visible version of the
   * object.
   */
  put(object: ClusterObject, index: number, hidden?: ClusterObject): void {
    if (object.kind === 'task') this.#taskWrites++
    this.#turn(hidden)
    this.#unindex(this.mark(object.kind, object.id)?.object)
    tableIn(this.#marks, object.kind).set(object.id, { index, object })
    const name = nameOf(object)
    if (name !== undefined) tableIn(this.#names, object.kind).set(name, object.id)
    this.#turn(object)
    if (mayHaveHosts(object)) {
      this.#servicesWithHosts ??= new Set()
      this.#servicesWithHosts.add(object.id)
    }
    for (const key of keysOf(object)) addTo(tableIn(this.#keyed, object.kind), key, object.id)
    if (object.kind !== 'task') return
    addTo(this.#index('service'), object.serviceId, object.id)
    addTo(this.#index('node'), object.nodeId ?? '', object.id)
    const wait = waitOf(object)
    if (wait !== undefined) addTo(this.#index(wait), object.serviceId, object.id)
    const { container } = object.status
    if (container !== undefined) addTo(this.#index('container'), shortId(container), object.id)
    for (const { networkId } of object.networks) {
      addTo(this.#index('network'), networkId, object.id)
    }
  }

  /** Marks the object as removed. In the bottom layer, call `forget` instead. */
  remove(kind: ObjectKind, id: string, index: number, hidden: ClusterObject | undefined): void {
    if (kind === 'task') this.#taskWrites++
    this.#turn(hidden)
    this.#unindex(this.mark(kind, id)?.object)
    tableIn(this.#marks, kind).set(id, { index, object: undefined })
  }

  /**
   * Deletes this layer's entry for the ID, so that the object in a lower layer becomes visible
   * again.
   */
  forget(kind: ObjectKind, id: string): void {
    if (kind === 'task') this.#taskWrites++
    this.#unindex(this.mark(kind, id)?.object)
    this.#marks.get(kind)?.delete(id)
  }

  #turn(object: ClusterObject | undefined): void {
    if (object === undefined) return
    if (mayHaveHosts(object)) this.#turnOfHosts = {}
    this.#lists.get('kind')?.delete(object.kind)
    if (object.kind !== 'task') return
    this.#lists.get('service')?.delete(object.serviceId)
    this.#lists.get('node')?.delete(object.nodeId ?? '')
    if (object.nodeId !== undefined) this.#turns.set(object.nodeId, {})
  }

  #index(of: TaskIndex): IdSets {
    return tableIn(this.#tasks, of)
  }

  #unindex(object: ClusterObject | undefined): void {
    if (object === undefined) return
    const name = nameOf(object)
    const names = this.#names.get(object.kind)
    if (name !== undefined && names?.get(name) === object.id) names.delete(name)
    this.#turn(object)
    if (object.kind === 'service') this.#servicesWithHosts?.delete(object.id)
    for (const key of keysOf(object)) removeFrom(tableIn(this.#keyed, object.kind), key, object.id)
    if (object.kind !== 'task') return
    removeFrom(this.#index('service'), object.serviceId, object.id)
    removeFrom(this.#index('node'), object.nodeId ?? '', object.id)
    const wait = waitOf(object)
    if (wait !== undefined) removeFrom(this.#index(wait), object.serviceId, object.id)
    const { container } = object.status
    if (container !== undefined) removeFrom(this.#index('container'), shortId(container), object.id)
    for (const { networkId } of object.networks) {
      removeFrom(this.#index('network'), networkId, object.id)
    }
  }
}

/**
 * Returns a view that combines the layers and also reflects later changes to them. The layers are
 * listed from top to bottom.
 */
export function viewOf(layers: readonly Layer[]): View {
  /** Returns the visible objects with the given IDs. */
  const objectsOf = (
    kind: ObjectKind,
    ids: (layer: Layer) => Iterable<string>,
  ): ClusterObject[] => {
    const found: ClusterObject[] = []
    const above: ReadonlyMap<string, Mark>[] = []
    const isHidden = (id: string): boolean => above.some((marks) => marks.has(id))
    for (const layer of layers) {
      const marks = layer.marks(kind)
      if (marks.size === 0) continue
      for (const id of ids(layer)) {
        const { object } = marks.get(id) ?? noMark
        if (object !== undefined && (above.length === 0 || !isHidden(id))) found.push(object)
      }
      above.push(marks)
    }
    return found
  }
  /** Returns a layer's own array if no other layer changes it, so that results can be memoized for it. */
  const listOf = (kind: ObjectKind, of: ListIndex, key: string): readonly ClusterObject[] =>
    layers.reduceRight<readonly ClusterObject[]>((below, layer) => {
      const marks = layer.marks(kind)
      if (marks.size === 0) return below
      const own = layer.list(of, key)
      if (below.length === 0) return own
      const isVisible = ({ id }: ClusterObject): boolean => !marks.has(id)
      return own.length === 0 && below.every(isVisible)
        ? below
        : own.concat(below.filter(isVisible))
    }, [])
  const get = (kind: ObjectKind, id: string): ClusterObject | undefined => {
    for (const layer of layers) {
      const mark = layer.mark(kind, id)
      if (mark !== undefined) return mark.object
    }
    return undefined
  }
  /**
   * Counts the objects of a kind without iterating over the large bottom layer. That layer has no
   * entries for removed objects, so its size equals its number of objects.
   */
  const count = (kind: ObjectKind): number => {
    const bottom = layers.at(-1)?.marks(kind) ?? noMarks
    const changed = new Set(layers.slice(0, -1).flatMap((layer) => [...layer.marks(kind).keys()]))
    let sum = bottom.size
    for (const id of changed) sum += Number(get(kind, id) !== undefined) - Number(bottom.has(id))
    return sum
  }
  const tasks = (of: TaskIndex, id: string): readonly Task[] =>
    objectsOf('task', (layer) => layer.taskIds(of, id) ?? []) as Task[]
  // Every controller of a pass asks for the same tasks, and few of them change any.
  let last:
    | { readonly id: ServiceId; readonly writes: number; readonly tasks: readonly Task[] }
    | undefined
  const tasksOfService = (id: ServiceId): readonly Task[] => {
    const writes = layers.reduce((sum, layer) => sum + layer.taskWrites, 0)
    if (last?.id !== id || last.writes !== writes)
      last = { id, writes, tasks: listOf('task', 'service', id) as readonly Task[] }
    return last.tasks
  }
  const keyed = <Kind extends ObjectKind>(kind: Kind, key: string): readonly ObjectOf<Kind>[] =>
    objectsOf(kind, (layer) => layer.keyedIds(kind, key)) as ObjectOf<Kind>[]
  return {
    get: <Kind extends ObjectKind>(kind: Kind, id: string) =>
      get(kind, id) as ObjectOf<Kind> | undefined,
    all: <Kind extends ObjectKind>(kind: Kind) =>
      listOf(kind, 'kind', kind) as readonly ObjectOf<Kind>[],
    named: <Kind extends NamedKind>(kind: Kind, name: string) => {
      for (const layer of layers) {
        const id = layer.idNamed(kind, name)
        const object = id === undefined ? undefined : get(kind, id)
        if (object !== undefined && nameOf(object) === name) {
          return object as ObjectOf<Kind>
        }
      }
      return undefined
    },
    tasksOfService,
    tasksOfNetwork: (id) => tasks('network', id),
    tasksOfNode: (id) => listOf('task', 'node', id) as readonly Task[],
    turnOfNode: (id) => layers.map((layer) => layer.turnOfNode(id)),
    tasksOfContainer: (id) => tasks('container', shortId({ id })),
    pendingTasks: () =>
      objectsOf('task', (layer) =>
        [...layer.taskGroups('pending')].flatMap(([, ids]) => [...ids]),
      ) as Task[],
    waitingServices: (wait) => servicesIn(layers, wait),
    nodesNamed: (name) => keyed('node', name),
    secretsNamed: (name) => keyed('secret', name),
    nodesWithoutTap: () => keyed('node', noTapKey).filter(lacksTap),
    groupsOfNode: (id) => keyed('volume-group', id),
    spreadGroups: () => keyed('volume-group', spreadKey),
    servicesWithHosts: () => objectsOf('service', (layer) => layer.servicesWithHosts) as Service[],
    turnOfHosts: () => layers.flatMap((layer) => layer.turnOfHosts ?? []),
    cluster: () => {
      // There is only one cluster object and it is never removed, so the object is taken from the
      // topmost layer that contains it.
      for (const layer of layers) {
        const [mark] = layer.marks('cluster').values()
        if (mark !== undefined) return mark.object as ObjectOf<'cluster'> | undefined
      }
      return undefined
    },
    count,
  }
}

function waitOf({ status: { state }, hold }: Task): TaskIndex | undefined {
  if (state === 'pending') return 'pending'
  return state === 'ready' && hold !== undefined ? 'dependency' : undefined
}

/** Returns the services that have a visible task in an index of waiting tasks. */
function servicesIn(layers: readonly Layer[], index: TaskIndex): readonly ServiceId[] {
  const found = new Set<ServiceId>()
  for (const layer of layers) {
    const isVisible = (id: string): boolean =>
      layers.find((each) => each.mark('task', id)) === layer
    for (const [serviceId, ids] of layer.taskGroups(index))
      if (ids.values().some(isVisible)) found.add(asId(serviceId))
  }
  return [...found]
}

/** The key of the nodes without a TAP device. No host name contains a control character. */
const noTapKey = '\0no-tap'

function keysOf(object: ClusterObject): readonly string[] {
  if (object.kind === 'node') {
    const names = [object.description?.hostname, object.backupName].flatMap((name) => name ?? [])
    return lacksTap(object) ? [...names, noTapKey] : names
  }
  if (object.kind === 'secret') {
    const { name, labels } = object.spec
    return [...new Set([name, labels[versionLabel] ?? name])]
  }
  if (object.kind !== 'volume-group') return []
  const { primaryId, wanted, move, copies, dropIds = [], setAside } = object
  const isSpread = wanted || move || copies.length + dropIds.length + setAside.length > 0
  return isSpread ? [primaryId, spreadKey] : [primaryId]
}

function mayHaveHosts(object: ClusterObject | undefined): boolean {
  return object?.kind === 'service' && mayAffectHosts(object.spec)
}

/**
 * Returns the short container ID, which has 12 characters. This is the form that appears in lists
 * and that users type.
 */
function shortId({ id }: { readonly id: string }): string {
  return id.slice(0, 12)
}

/** Returns the object's unique name, if its kind has one. */
function nameOf(object: ClusterObject): string | undefined {
  switch (object.kind) {
    case 'service':
    case 'network':
    case 'secret':
    case 'config':
      return object.spec.name
    default:
      return undefined
  }
}

function tableIn<Key, Value>(tables: Map<Key, Map<string, Value>>, key: Key): Map<string, Value> {
  const had = tables.get(key)
  if (had !== undefined) return had
  const table = new Map<string, Value>()
  tables.set(key, table)
  return table
}

function addTo(sets: IdSets, key: string, id: string): void {
  const set = sets.get(key)
  if (set === undefined) sets.set(key, new Set([id]))
  else set.add(id)
}

function removeFrom(sets: IdSets, key: string, id: string): void {
  const set = sets.get(key)
  set?.delete(id)
  if (set?.size === 0) sets.delete(key)
}
