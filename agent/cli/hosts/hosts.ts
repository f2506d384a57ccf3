// Implements `host ls`, `host inspect`, `host retry`, `host rekey` and `host ca`.

import { hasCode } from '../../../core/base/error.ts'
import { type CommandContext, exitError, forEachName } from '../command.ts'
import { filtersOf } from '../flags/key-value.ts'
import { type WarningsJson, writeLine, writeWarning, writeWarnings } from '../messages.ts'
import { inspectAll } from '../output/inspect.ts'
import { type ListForm, type ListRow, listFormat, writeList } from '../output/list.ts'
import { compareNatural } from '../output/natural-order.ts'
import { explainOldAgent, getHosts, type HostJson, type RouteJson } from './host-api.ts'
import { formatHostPath, formatTarget, problemsOf, withDisplayName } from './host-text.ts'
import { waitOnHosts } from './service-hosts.ts'

const hostForm: ListForm = {
  typeName: '*host.hostContext',
  headings: {
    Host: 'HOST',
    Name: 'NAME',
    Path: 'PATH',
    Service: 'SERVICE',
    Certificate: 'CERTIFICATE',
    Features: 'FEATURES',
    Expires: 'EXPIRES',
    Problem: 'PROBLEM',
    // `Trouble` is the former name of `Problem`. It is kept because existing templates may use it.
    Trouble: 'TROUBLE',
  },
  table: 'table {{.Host}}\t{{.Service}}\t{{.Certificate}}',
}

const featureTable = 'table {{.Host}}\t{{.Service}}\t{{.Certificate}}\t{{.Features}}'

/**
 * Reports whether a route uses a feature that earlier releases lack. Only then does the table get a
 * fourth column, so that existing scripts see the same output as before.
 */
function hasNewFeature({ Features = [], AuthSecret }: RouteJson): boolean {
  return AuthSecret !== undefined || Features.some((feature) => feature !== 'auth')
}

/**
 * Implements `host ls`. It prints one row for each path of each host name, and writes problems and
 * suggested fixes to standard error.
 */
export async function listHosts({ api, flags, io }: CommandContext): Promise<undefined> {
  // Agents from earlier releases know the filter `problem` only by its former name, `trouble`.
  const filters = flags.all('filter').map((text) => text.replace(/^\s*problem\s*=/i, 'trouble='))
  const list = await getHosts(api, filtersOf(filters))
  const hosts = list.Hosts.toSorted((a, b) => compareNatural(a.DisplayName, b.DisplayName))
  const isQuiet = flags.isOn('quiet')
  if (isQuiet && flags.text('format') === '') {
    for (const { DisplayName } of hosts) writeLine(io.stdout, DisplayName)
    return undefined
  }
  const isWide = hosts.some(({ Routes }) => Routes.some(hasNewFeature))
  const form = isWide ? { ...hostForm, table: featureTable } : hostForm
  const format = listFormat(form, { format: flags.text('format'), isQuiet: false })
  writeList(io.stdout, { form, format, rows: hosts.flatMap(rowsOf) })
  if (!isQuiet) for (const text of problemsOf(list)) writeWarning(io, text)
  return undefined
}

function rowsOf(host: HostJson): readonly ListRow[] {
  const { Status, NotAfter = '', Trouble } = host.Certificate
  return host.Routes.map((route) => {
    const problems = [Trouble, route.Trouble].filter((text) => text !== '')
    const problem = withDisplayName(host, problems.join('; '))
    return {
      fields: {
        Host: formatHostPath(host, route),
        Name: host.Name,
        Path: route.Path,
        Service: formatTarget(route),
        Certificate: withDisplayName(host, Status),
        Features: (route.Features ?? []).join(','),
        Expires: NotAfter,
        Problem: problem,
        Trouble: problem,
      },
    }
  })
}

export async function inspectHosts({ api, args, flags, io }: CommandContext): Promise<undefined> {
  await inspectAll(io.stdout, {
    names: args,
    format: flags.text('format'),
    type: 'any',
    find: (name) => explainOldAgent(api.getRaw(`/skep/hosts/${pathPart(name)}`)),
  })
  return undefined
}

/** Implements `host retry` and `host rekey`. They do not wait for the certificate; `host ls` shows the result. */
export async function requestCertificates(
  { api, args, io }: CommandContext,
  action: 'retry' | 'rekey',
): Promise<undefined> {
  await forEachName(args, async (name) => {
    const answer = api.post<WarningsJson | undefined>(`/skep/hosts/${pathPart(name)}/${action}`)
    writeWarnings(
      io,
      await explainOldAgent(answer, action === 'rekey' ? '"host rekey"' : undefined),
    )
    writeLine(io.stdout, name)
  })
  return undefined
}

/**
 * Encodes a host name for a URL path. An empty name is rejected because it would request the list
 * of all hosts.
 */
function pathPart(name: string): string {
  if (name === '') throw exitError('invalid host name: value is empty', 1)
  return encodeURIComponent(name)
}

/**
 * Implements `host ca`, which prints the certificate of the cluster's internal CA. The command
 * first waits for any certificates that are being issued. Without this wait, a script that runs the
 * command right after the first `service create --detach` would find no CA yet.
 */
export async function showHostRoot(context: CommandContext): Promise<undefined> {
  const { api, io } = context
  const ask = () =>
    explainOldAgent(api.get<WarningsJson & { readonly Certificate: string }>('/skep/host-ca'))
  const root = await ask().catch(async (error: unknown) => {
    if (!hasCode(error, 'not-found')) throw error
    await waitOnHosts(context, {
      filters: {},
      isDue: ({ Certificate }) => Certificate.Pending && Certificate.NotAfter === undefined,
    })
    return ask()
  })
  writeLine(io.stdout, root.Certificate.trimEnd())
  writeWarnings(io, root)
  return undefined
}
