// What the labels of some services come to, in a few words.

import type { Test } from 'tap'
import { asId, type ServiceId } from '../../../core/base/id.ts'
import type { HostLabels } from '../../../core/object/cluster.ts'
import type { HostRoute } from '../../../core/object/host-route.ts'
import type { Labels } from '../../../core/object/meta.ts'
import type { ServiceSpec } from '../../../core/object/service.ts'
import { readForeignRoutes } from '../../../core/proxy-labels/foreign-routes.ts'
import { spec } from '../machine/support/one-service.ts'

/** Of `htpasswd -B`. */
export const hash = '$2y$05$Tba2L/caxkAHLbzQy/9ET.TGsO63Il/aC4F13Kgb8L4eWIzwB5BFu'

/** The services are called s0, s1, ... */
export function read(proxy: HostLabels, all: readonly Labels[], more: Partial<ServiceSpec> = {}) {
  const services = all.map((labels, at) => ({
    id: asId<ServiceId>(`s${at}`),
    spec: spec('good', {}, { name: `s${at}`, labels, ...more }),
  }))
  const readings = [...readForeignRoutes(proxy, services)]
  return {
    routes: readings.flatMap(([id, { routes }]) => routes.map((route) => ({ ...route, id }))),
    sentences: readings.flatMap(([id, { sentences }]) => sentences.map((text) => `${id} ${text}`)),
  }
}

/** "s0:80 a.example/x strip ali": with what is not as by default. */
export function describe(route: HostRoute & { readonly id: string }): string {
  const { id, port, name, prefix, https, http, protocol, isStripped, basicAuth } = route
  return [
    ...[port === undefined ? id : `${id}:${port}`, name + (prefix?.text ?? '/')],
    ...[https.type !== 'auto' && https.type, http === 'serve' && http],
    ...[protocol !== 'http' && protocol, isStripped && 'strip'],
    basicAuth?.users.map((user) => user.split(':')[0]).join(),
  ]
    .filter(Boolean)
    .join(' ')
}

/** Lines of KEY=VALUE. R., M. and S. stand for the beginnings of Traefik's keys, HASH for a hash. */
export function labelsOf(text: string): Labels {
  const groups = { R: 'routers', M: 'middlewares', S: 'services' }
  const lines = text.split('\n').map((line) =>
    line
      .trim()
      .replace(/^([RMS])\./, (_, short: keyof typeof groups) => `traefik.http.${groups[short]}.`)
      .replaceAll('HASH', () => hash)
      .split(/=(.*)/),
  )
  return Object.fromEntries(lines.map(([key, value = '']) => [key, value]))
}

/** Name, labels of each service, routes, and a part of each sentence. */
export type Row = readonly [string, readonly string[], readonly string[], ...RegExp[]]

export function check(t: Test, proxy: HostLabels, rows: readonly Row[]): void {
  for (const [name, services, want, ...patterns] of rows) {
    const { routes, sentences } = read(proxy, services.map(labelsOf))
    t.same(routes.map(describe).sort(), want.toSorted(), name)
    t.equal(sentences.length, patterns.length, `${name}: ${sentences.join(' | ')}`)
    t.match(sentences, patterns, name)
    t.notMatch(sentences.join(), hash.slice(7), 'no hash is shown')
  }
}
