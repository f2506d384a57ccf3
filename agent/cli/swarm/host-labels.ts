// Implements `swarm update --host-labels`. It lists the routes that Traefik or Caddy labels would
// make public, asks for confirmation, and applies the setting.

import { formatRoute } from '../../../core/object/domains/host-labels.ts'
import { type CommandContext, exitError } from '../command.ts'
import { explainOldAgent } from '../hosts/host-api.ts'
import { confirm, type WarningsJson, writeLine, writeWarning, writeWarnings } from '../messages.ts'
import { alignColumns, listShape } from '../output/table.ts'

interface HostLabelsJson {
  readonly Routes: readonly {
    readonly Name: string
    readonly Path: string
    readonly ServiceName: string
    readonly Port?: number
    readonly HTTPS: boolean
    readonly Password: boolean
    /** The next three fields are missing from the responses of older agents. */
    readonly PlainHTTP?: boolean
    readonly AllowList?: boolean
    readonly ForwardAuth?: boolean
  }[]
  readonly Warnings: readonly { readonly ServiceName: string; readonly Message: string }[]
  readonly Obstacle: string
}

const path = '/skep/host-labels'

/**
 * Lists the HTTP routes that --host-labels would make public. On a terminal, it also asks for
 * confirmation. Nothing changes until the caller runs the returned function, which applies the
 * setting. Throws if the setting cannot be applied or the user declines.
 */
export async function prepareHostLabels(context: CommandContext): Promise<() => Promise<void>> {
  const { api, flags, io } = context
  const proxy = flags.text('host-labels')
  const found = await explainOldAgent(api.get<HostLabelsJson>(path, { query: { proxy } }))
  const shown = new Set(
    found.Warnings.map((each) => `Service ${each.ServiceName}: ${each.Message}`),
  )
  const set = async (): Promise<void> => {
    const answer = await api.post<WarningsJson | undefined>(path, { body: { Proxy: proxy } })
    writeWarnings(io, { Warnings: (answer?.Warnings ?? []).filter((each) => !shown.has(each)) })
  }
  if (proxy === 'none') return set
  if (found.Routes.length > 0) io.stdout.write(formatRoutes(found))
  else writeLine(io.stdout, `No service has ${proxy} labels that Skep would serve.`)
  for (const { ServiceName, Message } of found.Warnings) {
    writeWarning(io, `service ${ServiceName}: ${Message}`)
  }
  if (found.Obstacle !== '') throw exitError(found.Obstacle, 1)
  const warning = `WARNING! All current and future routes in ${proxy} labels become public on ports 80 and 443 of all nodes. Passwords and IP allowlists in the proxy's own configuration no longer apply.`
  if (!io.stdin.isTty || flags.isOn('force')) writeLine(io.stderr, warning)
  else if (!(await confirm(io, warning))) throw exitError('Nothing was changed.', 1)
  return set
}

function formatRoutes({ Routes }: HostLabelsJson): string {
  const rows = Routes.map((route) => [
    formatRoute({ name: route.Name, path: route.Path === '/' ? '' : route.Path }),
    route.Port === undefined ? route.ServiceName : `${route.ServiceName}:${route.Port}`,
    route.HTTPS ? 'yes' : 'no',
    [
      route.AllowList && 'allow list',
      route.Password && 'password required',
      route.ForwardAuth && 'forward authentication',
    ]
      .filter(Boolean)
      .join(', ') || 'public',
    describePlainHttp(route),
  ])
  const lines = rows.map((row) => `${row.join('\t')}\n`).sort()
  return alignColumns(`HOST\tSERVICE\tHTTPS\tACCESS\tPLAIN HTTP\n${lines.join('')}`, listShape)
}

function describePlainHttp({ PlainHTTP, Password }: HostLabelsJson['Routes'][number]): string {
  if (PlainHTTP === undefined) return 'unknown'
  if (!PlainHTTP) return 'redirected'
  return Password ? 'served, password unencrypted' : 'served'
}
