// Serves /skep/host-labels, the setting that controls whether Skep reads HTTP routes from the
// Traefik or Caddy labels of services. GET returns the setting and the resulting routes. With
// ?proxy=traefik, GET shows the routes that this value would produce. POST with {"Proxy":
// "traefik"} changes the setting.

import { hostLabelsObstacle, readHostLabels } from '../../../core/command/domains/host-labels.ts'
import { readingsIf } from '../../../core/store/foreign-hosts.ts'
import { findUnreadLabel } from '../../../core/store/unread-proxy-labels.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { readSettings, sendJson, sendWarnings } from '../http/request-context.ts'
import { readView } from '../read-view.ts'
import { submitWithTerms } from './acme.ts'

export async function showHostLabels(call: ClusterRequestContext): Promise<void> {
  const view = await readView(call)
  const proxy = readHostLabels(call.query.get('proxy') ?? view.cluster()?.hostLabels ?? 'none')
  const readings = (proxy === 'none' ? [] : [...readingsIf(view, proxy)]).map(([id, reading]) => ({
    ...reading,
    ServiceName: view.get('service', id)?.spec.name,
  }))
  const unread = view.all('service').flatMap(({ spec }) => {
    const found = proxy === 'none' ? undefined : findUnreadLabel(proxy, spec)
    return found ? { ServiceName: spec.name, Message: found.warning } : []
  })
  const warnings = readings.flatMap(({ sentences, warnings, ServiceName }) =>
    [...sentences, ...warnings].map((Message) => ({ ServiceName, Message })),
  )
  const problem = proxy === 'none' ? '' : (hostLabelsObstacle(view) ?? '')
  sendJson(call, 200, {
    Proxy: proxy,
    Routes: readings.flatMap(({ routes, ServiceName }) =>
      routes.map(({ name, path, port, https, http, basicAuth, allowedNetworks, forwardAuth }) => ({
        Name: name,
        Path: path,
        ServiceName,
        Port: port,
        HTTPS: https.type !== 'off',
        PlainHTTP: https.type === 'off' || http === 'serve',
        Password: basicAuth !== undefined,
        AllowList: allowedNetworks !== undefined,
        ForwardAuth: forwardAuth !== undefined,
      })),
    ),
    Warnings: [...warnings, ...unread],
    Problem: problem,
    // This is the former name of `Problem`.
    Obstacle: problem,
  })
}

export async function updateHostLabels(call: ClusterRequestContext): Promise<void> {
  const body = await readSettings(call)
  const given = typeof body === 'object' && body !== null && 'Proxy' in body ? body.Proxy : ''
  const command = { type: 'host-labels.set', proxy: readHostLabels(given) } as const
  sendWarnings(call, (await submitWithTerms(call.api.backend, command)).warnings)
}
