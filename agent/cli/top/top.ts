// Implements `agent top`, which shows the resource usage of nodes and services. It combines two
// responses of the agent: the cluster overview and the resource usage. The result is either printed
// once or updated continuously on an interactive screen (see screen.ts).

import { CodedError } from '../../../core/base/error.ts'
import { applyChange, type Overview, type OverviewChange } from '../../../core/status/overview.ts'
import { summarizeMissed } from '../../../core/status/wording.ts'
import type { UsageSnapshot } from '../../../core/usage/usage.ts'
import type { ApiClient } from '../api.ts'
import { isMissingRoute } from '../api.ts'
import { type CommandContext, exitError } from '../command.ts'
import { readJsonLines } from '../json-lines.ts'
import { writeLines, writeWarning } from '../messages.ts'
import { paint } from '../output/colour.ts'
import { formatServices, layOut } from './layout.ts'
import { nodeLines, serviceLines, type TopData } from './rows.ts'

export async function showTop(context: CommandContext): Promise<undefined> {
  const { api, args, flags, io } = context
  const overview = applyChange(
    undefined,
    await explained(api.get<OverviewChange>('/skep/overview')),
  )
  const named = [...new Set(args.map((reference) => findService(overview, reference)))]
  const format = flags.text('format') === 'table' ? '' : flags.text('format')
  const isWhole = flags.isOn('no-trunc')
  // Check the template now, so that an invalid template is reported without waiting for the first
  // usage report.
  if (format !== '') formatServices([], { format, isWhole })
  const path = (...more: readonly string[]): string =>
    `/skep/figures?${[...named.map((id) => `service=${id}`), ...more].join('&')}`
  if (io.stdout.isTty && io.env['TERM'] !== 'dumb' && !flags.isOn('no-stream')) {
    const { runScreen } = await import('./screen.ts')
    const stop = new AbortController()
    try {
      const { signal } = stop
      const usage = await follow<UsageSnapshot>(api, { path: path('follow=true'), signal })
      const changes = await follow<OverviewChange>(api, {
        path: '/skep/overview?follow=true',
        signal,
      })
      await runScreen(context, { overview, named, format, isWhole, usage, changes })
    } finally {
      stop.abort()
    }
    return undefined
  }
  const usage = await explained(api.get<UsageSnapshot>(path()))
  printOnce(context, {
    scene: { overview, usage, named, nowMs: overview.NowMs },
    format,
    isWhole,
  })
  return undefined
}

function printOnce(
  { io }: CommandContext,
  what: { readonly scene: TopData; readonly format: string; readonly isWhole: boolean },
): void {
  const { scene, format, isWhole } = what
  const services = serviceLines(scene, { order: 'trouble', filter: '' })
  if (format !== '') {
    io.stdout.writeVerbatim(formatServices(services, { format, isWhole }))
    const missed = scene.usage?.Missed?.map(({ Name: name, Reason: reason }) => ({ name, reason }))
    for (const { name, reason } of summarizeMissed(missed ?? [])) {
      writeWarning(io, `Resource usage is not available for ${name}: ${reason}`)
    }
    return
  }
  const size = { columns: io.stdout.columns ?? Infinity, rows: Infinity }
  const tables = { nodes: nodeLines(scene), services }
  for (const { text, colour } of layOut(scene, { ...tables, ...size, isWhole }).lines) {
    writeLines(io.stdout, [colour === undefined ? text : paint(io, io.stdout, { text, colour })])
  }
}

/**
 * Finds a service in the cluster overview by its name, ID or ID prefix. Returns the ID that the
 * overview uses for the service.
 */
function findService({ Services, Cluster }: Overview, reference: string): string {
  const exact = Services.find(({ Name }) => Name === reference)
  const isMeant = (id: string): boolean => id.startsWith(reference) || reference.startsWith(id)
  const found = exact ? [exact] : Services.filter(({ ID }) => reference !== '' && isMeant(ID))
  if (found.length > 1) {
    throw exitError(`service ${reference} is ambiguous (${found.length} matches found)`, 1)
  }
  if (found[0] !== undefined) return found[0].ID
  const where = Cluster.Scope === 'node' ? ' on this node, which knows only its own services' : ''
  throw exitError(`no such service${where}: ${reference}`, 1)
}

/**
 * Returns the lines of a streaming response that is expected to stay open. Throws `unavailable` if
 * the response ends.
 */
async function follow<T>(
  api: ApiClient,
  { path, signal }: { readonly path: string; readonly signal: AbortSignal },
): Promise<AsyncIterable<T>> {
  const { body } = await explained(api.stream('GET', path, { signal }))
  async function* values(): AsyncGenerator<T, void, void> {
    try {
      for await (const { value } of readJsonLines<T>(body)) yield value
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
    }
    const text = `the agent at ${api.host} stopped sending resource usage: it has exited or left its cluster`
    throw new CodedError('unavailable', text)
  }
  return values()
}

/**
 * Replaces the "page not found" error of an older agent with an explanation. That error comes from
 * the container engine, to which the agent forwards unknown API routes.
 */
async function explained<T>(answer: Promise<T>): Promise<T> {
  try {
    return await answer
  } catch (error) {
    if (!isMissingRoute(error)) throw error
    const text =
      'the agent is too old to report resource usage: upgrade it ("agent version" shows the client and server versions)'
    throw new CodedError('not-supported', text)
  }
}
