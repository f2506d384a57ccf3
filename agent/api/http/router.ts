// Router: finds the route of a request in a table of routes.

import type { RequestContext } from './request-context.ts'

/** `Shared`: what the handlers of this API get besides the request. */
export interface Route<Shared> {
  readonly method: string
  /** Without version; `{...}` is one part of the path, `{...*}` several. */
  readonly path: string
  readonly handle: (call: RequestContext & Shared) => Promise<void>
  /** A client may take the connection over (`Upgrade: tcp`). */
  readonly canUpgrade?: boolean
}

export interface FoundRoute<Shared> {
  readonly route: Route<Shared>
  /** What stands for the `{...}` of the path, decoded, in order. */
  readonly params: readonly string[]
}

/** Looks a request up; `path` is without version and query. */
export type Router<Shared> = (method: string, path: string) => FoundRoute<Shared> | undefined

/** Routes are tried in their order, those without an open part first. */
export function createRouter<Shared>(routes: readonly Route<Shared>[]): Router<Shared> {
  const isOpen = ({ path }: Route<Shared>): boolean => path.includes('{')
  const open = routes.filter(isOpen).map((route) => ({ route, pattern: patternOf(route.path) }))
  const fixed = new Map(
    routes
      .filter((route) => !isOpen(route))
      .map((route) => [keyOf(route.method, route.path), route]),
  )
  return (method, path) => {
    const exact = fixed.get(keyOf(method, path))
    if (exact !== undefined) return { route: exact, params: [] }
    for (const { route, pattern } of open) {
      const match = route.method === method ? pattern.exec(path) : null
      if (match !== null) return { route, params: match.slice(1).map(decode) }
    }
    return undefined
  }
}

function keyOf(method: string, path: string): string {
  return `${method} ${path.endsWith('/') ? path.slice(0, -1) : path}`
}

function patternOf(path: string): RegExp {
  const parts = path.replaceAll(/\{\w+\*\}/g, '(.+)').replaceAll(/\{\w+\}/g, '([^/]+)')
  return new RegExp(`^${parts}/?$`)
}

/** A part of the path as it was meant; one that is no proper escape stays as it is. */
function decode(part: string): string {
  try {
    return decodeURIComponent(part)
  } catch {
    return part
  }
}
