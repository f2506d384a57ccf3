// A valid request for every route of the web UI, and the lowest role that may use the route.

import type { RouteRole } from '../../../../agent/api/routes.ts'
import type { RouteName } from '../../../../agent/web-ui/server/route-table.ts'
import type { Sample } from './sample.ts'

export interface WebSample extends Sample {
  /** An `open` route needs no session. */
  readonly role: RouteRole | 'open'
}

const [service, volume, node] = ['app_web', 'app_data', '$node']
const words = ['service', 'scale', 'app_spare=0']

export const webSamples: Readonly<Record<RouteName, WebSample | readonly WebSample[]>> = {
  page: { role: 'open' },
  style: { role: 'open' },
  script: { role: 'open' },
  // Only `agent ui` serves this route.
  key: { role: 'any', body: { secret: 'a' }, refusal: /page not found/ },
  login: { role: 'open', body: { key: '$accessKey' } },
  logout: { role: 'open', body: {} },
  stream: { role: 'any', query: { logs: service, node, service }, isStream: true },
  history: [
    { role: 'any', query: { service } },
    { role: 'any', query: { node }, refusal: /deploy cannot see a node's history/ },
  ],
  ports: { role: 'any', query: { service } },
  config: { role: 'any', query: { service } },
  schedules: { role: 'any' },
  stacks: { role: 'any' },
  revisions: { role: 'any', query: { stack: 'app' }, needs: ['$revision'] },
  volumes: { role: 'any', query: { volume, node } },
  sizes: { role: 'any', query: { volume, node } },
  backups: { role: 'admin', query: { volume, node }, isSlow: true },
  // The response is empty for all roles except `admin`.
  stateBackup: { role: 'any' },
  domains: { role: 'any' },
  requests: { role: 'any', query: { domain: 'app.example.lan' } },
  nodeLabels: { role: 'any', query: { node } },
  agentLog: { role: 'admin', query: { node } },
  lastLines: { role: 'any', query: { services: service, crashed: service } },
  accessKeys: { role: 'admin' },
  audit: { role: 'admin' },
  preview: { role: 'deploy', query: { words }, needs: ['$service'] },
  log: { role: 'any', query: { service, node, since: 1, until: 4e12, skip: 0, all: true } },
  run: { role: 'deploy', body: { words }, needs: ['$service'] },
}
