// Combines the product's tables of routes with the samples. A visit is one sample sent by one caller.

import { imageRoutes } from '../../../../agent/api/access/image-lookup.ts'
import { engineRoutes } from '../../../../agent/api/embedded/routes.ts'
import { routes } from '../../../../agent/api/routes.ts'
import { paths } from '../../../../agent/web-ui/browser/protocol.ts'
import { routeNames, routeTable } from '../../../../agent/web-ui/server/route-table.ts'
import { present } from '../../../../core/base/assert.ts'
import { type AccessRole, accessRoles } from '../../../../core/object/access/author.ts'
import { apiSamples } from './api-samples.ts'
import type { Sample } from './sample.ts'
import { type WebSample, webSamples } from './web-samples.ts'

export type Caller = 'socket' | 'no session' | `${AccessRole} ${'key' | 'session'}`

export interface Visit {
  readonly route: string
  readonly sample: Sample
  readonly caller: Caller
  readonly isAllowed: boolean
}

const apiRoutes = [
  ...routes,
  ...imageRoutes,
  ...engineRoutes.map((route) => ({ ...route, role: 'admin' as const })),
]

/** Returns the visits of the API. Throws if a route has no sample. */
export function apiVisits(): readonly Visit[] {
  // The agent has its own version of some routes of the engine, with or without the asterisk.
  const byName = Map.groupBy(apiRoutes, ({ method, path }) => `${method} ${path.replace('*', '')}`)
  return [...byName].flatMap(([route, rows]) =>
    [present(apiSamples[route], `a sample of ${route} in api-samples.ts`)]
      .flat()
      .flatMap((sample): Visit[] => [
        { route, sample, caller: 'socket', isAllowed: true },
        ...accessRoles.map(
          (role): Visit => ({
            route,
            sample,
            caller: `${role} key`,
            isAllowed: rows.some((row) => mayUse(role, row.role)),
          }),
        ),
      ]),
  )
}

export function webVisits(): readonly Visit[] {
  return routeNames.flatMap((name) =>
    [webSamples[name]].flat().flatMap((sample): Visit[] => {
      const route = `${routeTable[name].method} ${paths[name]}`
      return [
        { route, sample, caller: 'no session', isAllowed: sample.role === 'open' },
        ...accessRoles.map(
          (role): Visit => ({
            route,
            sample,
            caller: `${role} session`,
            isAllowed: mayUse(role, sample.role),
          }),
        ),
      ]
    }),
  )
}

function mayUse(role: AccessRole, lowest: WebSample['role']): boolean {
  return role === 'admin' || ['open', 'any', role].includes(lowest)
}

/** Routes in different lanes change none of each other's fixtures, so the lanes can run concurrently. */
export function laneOf({ route }: Visit): 'containers' | 'storage' | 'machine' | 'cluster' {
  if (/\/(containers|exec|images|pushes)\/|\}\/(dis)?connect|\/system\/df/.test(route))
    return 'containers'
  if (/\/(volume|backup)/.test(route)) return 'storage'
  return /\/(profile|addresses|upgrade|recipient|files)/.test(route) ? 'machine' : 'cluster'
}
