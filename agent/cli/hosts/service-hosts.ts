// Reports on host names in the output of service and stack commands. This information is
// supplementary, so a failure to fetch it never fails the command. If the daemon does not support
// host names, the list of host names is treated as empty.

import { hasCode } from '../../../core/base/error.ts'
import type { FilterValues } from '../api.ts'
import { type CommandContext, messageOf } from '../command.ts'
import { interruptible, pollEveryMs } from '../interruptible.ts'
import { writeLine, writeWarning } from '../messages.ts'
import { getHosts, type HostJson, type HostListJson } from './host-api.ts'
import { formatUrlLine, problemsOf } from './host-text.ts'

type Context = Pick<CommandContext, 'api' | 'io'>

/**
 * How long a command waits for certificates after the tasks have started. Let's Encrypt needs only
 * a few seconds.
 */
const waitMsMax = 20_000
const noHosts: HostListJson = { Hosts: [], Warnings: [] }

/**
 * Waits for pending certificates and routes of the services, and prints their URLs. A command calls
 * this after the services have converged. Returns the number of host names.
 */
export async function showHosts(
  context: Context,
  services: readonly string[],
  { isQuiet }: { readonly isQuiet: boolean },
): Promise<number> {
  const { io } = context
  const isDue = ({ Certificate, Routes }: HostJson): boolean =>
    Certificate.Pending || Routes.some(({ Pending }) => Pending)
  const list = await hostsOrEmpty(context, services, (filters) =>
    waitOnHosts(context, { filters, isDue }),
  )
  for (const host of isQuiet ? [] : list.Hosts) {
    for (const route of host.Routes) writeLine(io.stdout, formatUrlLine(host, route))
  }
  for (const text of problemsOf(list)) writeWarning(io, text)
  return list.Hosts.length
}

/** Writes problems with the certificates and routes of the services to standard error. */
export async function warnOfHosts(
  context: Context,
  services: readonly string[],
  { arePortsTold = false }: { readonly arePortsTold?: boolean } = {},
): Promise<void> {
  const { Hosts, Warnings: all } = await hostsOfServices(context, services)
  const Warnings = all.filter(({ Hostname }) => Hostname === undefined || !arePortsTold)
  for (const text of problemsOf({ Hosts, Warnings })) writeWarning(context.io, text)
}

/**
 * Returns the Hosts section that Skep adds to `service inspect --pretty`, or '' if the service has
 * no host names.
 */
export async function formatHostSection(context: Context, service: string): Promise<string> {
  const list = await hostsOfServices(context, [service])
  const rows = [
    ...list.Hosts.flatMap((host) => host.Routes.map((route) => formatUrlLine(host, route))),
    ...problemsOf(list).map((text) => `WARNING: ${text}`),
  ]
  return rows.length === 0 ? '' : `\nHosts:${rows.map((row) => `\n ${row}`).join('')}`
}

/**
 * Polls the list of host names until `isDue` is false for every host name. On a timeout or Ctrl-C,
 * stops polling and returns the current list.
 */
export function waitOnHosts(
  { api, io }: Context,
  wait: { readonly filters: FilterValues; readonly isDue: (host: HostJson) => boolean },
): Promise<HostListJson> {
  const endMs = io.now() + waitMsMax
  return interruptible(io, async (signal) => {
    for (;;) {
      const list = await getHosts(api, wait.filters)
      if (!list.Hosts.some(wait.isDue) || io.now() >= endMs) return list
      await io.sleep(pollEveryMs, signal)
      if (signal.aborted) return list
    }
  })
}

function hostsOfServices(context: Context, services: readonly string[]): Promise<HostListJson> {
  return hostsOrEmpty(context, services, (filters) => getHosts(context.api, filters))
}

const filteredServicesMax = 1_000

async function hostsOrEmpty(
  { io }: Context,
  services: readonly string[],
  ask: (filters: FilterValues) => Promise<HostListJson>,
): Promise<HostListJson> {
  if (services.length === 0) return noHosts
  try {
    // The IDs of a very large stack would not fit into the URL, so all host names are shown then.
    return await ask(services.length > filteredServicesMax ? {} : { service: services })
  } catch (error) {
    if (!hasCode(error, 'not-supported')) {
      writeWarning(io, `Host names cannot be shown: ${messageOf(error)}`)
    }
    return noHosts
  }
}
