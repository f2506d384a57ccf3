// Follows every ID and name that the API returns, as a crawler follows links.

import type { Json, Recorder } from '../../../support/api-comparison.ts'

const routes = {
  config: '/configs/*',
  container: '/containers/*/json',
  exec: '/exec/*/json',
  image: '/images/*/json',
  network: '/networks/*',
  node: '/nodes/*',
  secret: '/secrets/*',
  service: '/services/*',
  task: '/tasks/*',
  volume: '/volumes/*',
} as const

/**
 * Recognizes references. Each pattern is matched against "REQUEST-PATH field.path", where the path
 * ends with a period if the reference is a key of that object instead of a value.
 */
const references: Readonly<Record<keyof typeof routes, RegExp>> = {
  config: /\.ConfigID$|^\/configs \.\d+\.ID$/,
  container:
    /\.ContainerID$|^\/networks\S* \.Containers\.$|^\/containers\S* (\.\d+)?\.(Id|Name|Names\.0)$/,
  exec: /\.ExecIDs\.\d+$/,
  image: /\.(Image|ImageID|RepoTags\.\d+)$|^\/images\/json \.\d+\.Id$/,
  network:
    /\.(NetworkID|NetworkMode|Network\.ID|Networks\.\d+\.Target)$|NetworkSettings\.Networks\.$|^\/networks \.\d+\.(Id|Name)$|^\/events.*Actor\.(ID|Attributes\.name)$/,
  node: /\.(NodeID|node\.id)$|^\/nodes \.\d+\.ID$/,
  secret: /\.SecretID$|^\/secrets \.\d+\.ID$/,
  service: /\.(ServiceID|service\.id|service\.name)$|^\/services \.\d+\.(ID|Spec\.Name)$/,
  task: /\.task\.id$|^\/tasks \.\d+\.ID$/,
  volume: /\.(Mounts|Volumes)\.\d+\.Name$/,
}

/** Returns the references that could not be followed, and the kinds of object that were reached. */
export async function crawl(
  api: Recorder,
): Promise<{ readonly broken: readonly string[]; readonly kinds: readonly string[] }> {
  const lists =
    '/info /containers/json /images/json /volumes /networks /system/df /events /nodes /services /tasks /secrets /configs'
  const pending = new Map(lists.split(' ').map((path) => [path, 'the start']))
  const [broken, kinds] = [[] as string[], new Set<string>()]
  const note = (place: string, value: string): void => {
    for (const [kind, route] of Object.entries(routes)) {
      // Docker's Swarm lists its sandbox among the containers of docker_gwbridge.
      if (['', 'ingress-sbox'].includes(value)) continue
      if (!references[kind as keyof typeof routes].test(place)) continue
      const path = route.replace('*', value.replace(/^\//, ''))
      if (!pending.has(path)) pending.set(path, place)
      kinds.add(kind)
    }
  }
  const visit = (place: string, value: Json): void => {
    if (typeof value === 'string') return note(place, value)
    for (const [key, each] of Object.entries(value ?? {})) {
      note(`${place}.`, key)
      visit(`${place}.${key}`, each)
    }
  }
  const events = { until: Date.now() / 1000, filters: { event: ['connect'], network: ['mesh'] } }
  for (const [path, place] of pending) {
    const query = path === '/events' ? events : { all: 1 }
    try {
      visit(`${path} `, await api.must(`GET ${path}`, { query }))
    } catch (error) {
      broken.push(`${place}: ${error}`)
    }
  }
  return { broken, kinds: [...kinds].sort() }
}

export const objectKinds: readonly string[] = Object.keys(routes)
