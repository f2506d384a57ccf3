// Matches requests against a table of routes.

import type { RequestContext } from './request-context.ts'

/**
 * One route. `Shared` is the type of the dependencies that the handler receives along with the
 * request.
 */
export interface Route<Shared> {
  readonly method: string
  /**
   * The path without a version prefix. `{...}` matches one path segment, and `{...*}` matches
   * several.
   */
  readonly path: string
  readonly handle: (call: RequestContext & Shared) => Promise<void>
  /**
   * Whether a client is allowed to switch the connection to a raw byte stream with `Upgrade: tcp`.
   */
  readonly canUpgrade?: boolean
}

export interface FoundRoute<Shared> {
  readonly route: Route<Shared>
  /** The decoded values of the `{...}` placeholders in the path, in order. */
  readonly params: readonly string[]
}

/** Finds the route for a request. `path` must not include the version prefix or the query. */
export type Router<Shared> = (method: string, path: string) => FoundRoute<Shared> | undefined

/**
 * Creates a router. Routes without placeholders are tried first, and the other routes are tried in
 * order.
 */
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

/** Returns a handler that loads a module and calls the module's export with the given name. */
export function lazy<Name extends string, Call>(
  load: () => Promise<Readonly<Record<NoInfer<Name>, (call: NoInfer<Call>) => Promise<void>>>>,
  name: Name,
): (call: Call) => Promise<void> {
  return async (call) => (await load())[name](call)
}

function keyOf(method: string, path: string): string {
  return `${method} ${path.endsWith('/') ? path.slice(0, -1) : path}`
}

function patternOf(path: string): RegExp {
  const parts = path.replaceAll(/\{\w+\*\}/g, '(.+)').replaceAll(/\{\w+\}/g, '([^/]+)')
  return new RegExp(`^${parts}/?$`)
}

/**
 * Decodes a percent-encoded path segment. A segment with an invalid escape is returned unchanged.
 */
function decode(part: string): string {
  try {
    return decodeURIComponent(part)
  } catch {
    return part
  }
}
