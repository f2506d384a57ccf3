// Defines the container labels that carry Compose keys for which a service spec has no field. Older
// agents treat them as ordinary labels.

import type { Labels } from './meta.ts'

/** The value of `container_name`, by which the agent's socket finds the task's container. */
export const containerNameLabel = 'io.skep.container.name'

/** The value of `expose`, such as "80,53/udp,9000-9010". */
export const exposeLabel = 'io.skep.container.expose'

/** The labels by which proxies and log collectors recognize the containers of a Compose project. */
export const composeProjectLabel = 'com.docker.compose.project'
export const composeServiceLabel = 'com.docker.compose.service'

const portMax = 65_535

interface PortRange {
  readonly first: number
  readonly last: number
  readonly protocol: string
}

/** Parses PORT[-PORT][/PROTOCOL], or returns undefined if the text is invalid. */
export function readPortRange(text: string): PortRange | undefined {
  const [, from, to = from, protocol = 'tcp'] =
    /^(\d+)(?:-(\d+))?(?:\/(tcp|udp|sctp))?$/.exec(text.toLowerCase()) ?? []
  const [first, last] = [Number(from), Number(to)]
  return first >= 1 && first <= last && last <= portMax ? { first, last, protocol } : undefined
}

/** Returns the exposed ports in the form "80/tcp". Invalid items and ports beyond the limit are skipped. */
export function exposedPortsOf(labels: Labels): readonly string[] {
  const ports: string[] = []
  for (const item of labels[exposeLabel]?.split(',') ?? []) {
    const { first = 1, last = 0, protocol } = readPortRange(item) ?? {}
    for (let port = first; port <= last && ports.length < portMax; port++) {
      ports.push(`${port}/${protocol}`)
    }
  }
  return ports
}
