// The API of a manager without revisions, as far as `stack deploy` uses it. It remembers what is
// created, so that a second deployment meets the objects of the first.

import type { Answer, Routes, SeenRequest } from './api-server.ts'

interface Kept {
  readonly ID: string
  readonly Version: { readonly Index: number }
  readonly Spec: Readonly<Record<string, unknown>>
  readonly PreviousSpec?: Readonly<Record<string, unknown>>
}

/** Routes over an empty cluster. Ids are names with -id behind; no registry answers. */
export function stackRoutes(): Routes {
  const kept = { networks: [], secrets: [], configs: [], services: [] } as Record<string, Kept[]>
  const create =
    (kind: string) =>
    (request: SeenRequest): Answer => {
      const spec = (request.body ?? {}) as Readonly<Record<string, unknown>>
      const id = `${String(spec['Name'])}-id`
      kept[kind]?.push({ ID: id, Version: { Index: 7 }, Spec: spec })
      return { status: 201, body: { ID: id, Id: id } }
    }
  const list =
    (kind: string) =>
    (request: SeenRequest): Answer => {
      const filters = JSON.parse(request.query.get('filters') ?? '{}') as {
        readonly name?: Readonly<Record<string, boolean>>
      }
      const all = kept[kind] ?? []
      const names = Object.keys(filters.name ?? {})
      const found =
        names.length === 0
          ? all
          : all.filter((one) => names.some((name) => nameOf(one).startsWith(name)))
      // Secrets and configs from outside of the stack are there when somebody asks for them.
      const outside = names
        .filter((name) => !name.startsWith('shop_'))
        .map((name) => ({ ID: `${name}-id`, Spec: { Name: name } }))
      if (kind === 'networks') return { body: all.map((one) => ({ Id: one.ID, ...one.Spec })) }
      return { body: [...found, ...outside] }
    }
  const inspect =
    (kind: string) =>
    (request: SeenRequest): Answer => {
      const name = decodeURIComponent(request.path.split('/')[2] ?? '')
      const found = kept[kind]?.find((one) => nameOf(one) === name || one.ID === name)
      if (found !== undefined) return { body: found }
      return { status: 404, body: { message: `${kind.slice(0, -1)} ${name} not found` } }
    }
  /** Data cannot be changed, and is compared before the version is. */
  const relabel =
    (kind: string) =>
    (request: SeenRequest): Answer => {
      const one = kept[kind]?.find(({ ID }) => ID === request.path.split('/')[2])
      const spec = request.body as Kept['Spec']
      if (spec['Data'] !== undefined && one?.Spec['Data'] !== spec['Data']) {
        return refuse(400, 'InvalidArgument desc = only updates to Labels are allowed')
      }
      if (request.query.get('version') === '7') return { body: undefined }
      return refuse(500, 'Unknown desc = update out of sequence')
    }
  const update = (request: SeenRequest): Answer => {
    const services = kept['services'] ?? []
    const at = services.findIndex(({ ID }) => ID === request.path.split('/')[2])
    const old = services[at]
    if (old === undefined) return { status: 404, body: { message: 'no such service' } }
    services[at] = { ...old, Spec: request.body as Kept['Spec'], PreviousSpec: old.Spec }
    return { body: {} }
  }
  const remove =
    (kind: string) =>
    (request: SeenRequest): Answer => {
      kept[kind] = (kept[kind] ?? []).filter(({ ID }) => ID !== request.path.split('/')[2])
      return { status: 204 }
    }
  return {
    'DELETE /configs/': remove('configs'),
    'DELETE /secrets/': remove('secrets'),
    'DELETE /services/': remove('services'),
    'DELETE /networks/': remove('networks'),
    'GET /info': () => ({ body: { Swarm: { ControlAvailable: true, LocalNodeState: 'active' } } }),
    'POST /networks/create': create('networks'),
    'GET /networks/': ({ path }) => ({ body: { Id: `${path.split('/')[2]}-id`, Scope: 'swarm' } }),
    'GET /networks': list('networks'),
    'POST /secrets/create': create('secrets'),
    'POST /secrets/': relabel('secrets'),
    'GET /secrets/': inspect('secrets'),
    'GET /secrets': list('secrets'),
    'POST /configs/create': create('configs'),
    'POST /configs/': relabel('configs'),
    'GET /configs/': inspect('configs'),
    'GET /configs': list('configs'),
    'POST /services/create': create('services'),
    'POST /services/': update,
    'GET /services/': inspect('services'),
    'GET /services': list('services'),
  }
}

function refuse(status: number, why: string): Answer {
  return { status, body: { message: `rpc error: code = ${why}` } }
}

function nameOf(one: Kept): string {
  return String(one.Spec['Name'])
}

/** All that changes something, sorted. */
export function changesOf(requests: readonly SeenRequest[]): readonly string[] {
  return requests
    .filter(({ method, path }) => method !== 'GET' && !path.endsWith('/plan'))
    .map(({ method, path, query, body }) => {
      const at = query.toString() === '' ? path : `${path}?${query}`
      // Docker's stacks pass over depends_on.
      const text = JSON.stringify(withoutNothing(body)).replace(/,?"skep\.depends-on":"[^"]*"/, '')
      return `${method} ${at} ${text}`
    })
    .toSorted()
}

/** Keys in order, and without those that say nothing: Go's network options have many. */
function withoutNothing(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(withoutNothing)
  if (typeof value !== 'object' || value === null) return value
  const entries = Object.entries(value).filter(
    ([, item]) => item !== null && item !== false && item !== '',
  )
  return Object.fromEntries(entries.toSorted().map(([key, item]) => [key, withoutNothing(item)]))
}
