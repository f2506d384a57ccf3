// Host names in words: the same in `host ls`, `service create`, `service ps` and `service inspect --pretty`.

import { formatRoute } from '../../../core/object/host-labels.ts'
import type { HostJson, HostListJson, RouteJson } from './host-api.ts'

/** "shop.example", "shop.example/api". */
export function formatPlace({ DisplayName }: HostJson, { Path }: RouteJson): string {
  return formatRoute({ name: DisplayName, path: Path === '/' ? '' : Path })
}

/** "shop:3000"; the name alone while its port is not known. */
export function formatTarget({ ServiceName, Ports }: RouteJson): string {
  return Ports.length === 0 ? ServiceName : `${ServiceName}:${Ports.join(',')}`
}

/** "https://shop.example: certificate until 2027-03-20". */
export function formatUrlLine(host: HostJson, route: RouteJson): string {
  const { Source, Status } = host.Certificate
  const place = formatPlace(host, route)
  if (Source === 'off') return `http://${place}: no HTTPS`
  const status = asWritten(host, `certificate ${Status}`)
  return `https://${place}: ${status.replace(/^certificate none yet/, 'no certificate yet')}`
}

/** Each sentence about what keeps a certificate or a route away, once. */
export function troublesOf({ Hosts, Warnings }: HostListJson): readonly string[] {
  const ofNames = Hosts.flatMap((host) =>
    [host.Certificate, ...host.Routes]
      .filter(({ Trouble }) => Trouble !== '')
      .map(({ Trouble }) => asWritten(host, Trouble))
      .map((text) => (text.includes(host.DisplayName) ? text : `${host.DisplayName}: ${text}`)),
  )
  const others = Warnings.map(({ Hostname, ServiceName, Message }) =>
    Hostname === undefined ? `service ${ServiceName}: ${Message}` : `node ${Hostname}: ${Message}`,
  )
  return [...new Set([...ofNames, ...others])]
}

/** The cluster speaks of a name in punycode. */
export function asWritten({ Name, DisplayName }: HostJson, text: string): string {
  return text.replaceAll(Name, () => DisplayName)
}
