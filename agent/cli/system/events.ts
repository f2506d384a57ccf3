// Implements `events`, which streams the events of the cluster and of this node.

import { makeStruct } from '../../../core/template/go-print.ts'
import { formatFilters } from '../api.ts'
import type { EventJson } from '../api-json.ts'
import { type CommandContext, exitError, messageOf } from '../command.ts'
import { filtersOf } from '../flags/key-value.ts'
import { parseTimestamp } from '../flags/timestamp.ts'
import { readJsonLines } from '../json-lines.ts'
import { writeLines } from '../messages.ts'
import { compareText } from '../output/natural-order.ts'
import { compileTemplate, runTemplate } from '../output/template.ts'

/** Prints events until the stream closes or the time given by --until is reached. */
export async function showEvents({ api, flags, io }: CommandContext): Promise<undefined> {
  const format = flags.text('format')
  const template = format === '' ? undefined : eventTemplate(format)
  const time = (name: string): string | undefined => {
    const text = flags.text(name)
    return text === '' ? undefined : parseTimestamp(text, io.now())
  }
  const answer = await api.stream('GET', '/events', {
    query: {
      filters: formatFilters(filtersOf(flags.all('filter'))),
      since: time('since'),
      until: time('until'),
      tasks: flags.isOn('tasks') ? 'true' : undefined,
    },
  })
  for await (const line of readJsonLines<EventJson>(answer.body)) {
    const isJson = format === 'json' || format === '{{json .}}'
    if (isJson) io.stdout.writeVerbatim(`${line.text}\n`)
    else if (template === undefined) writeLines(io.stdout, [formatEvent(line.value, line.text)])
    else io.stdout.writeVerbatim(`${runTemplate(template, eventStruct(line.value))}\n`)
    await io.stdout.drained()
  }
  return undefined
}

/** Converts an event to the Go struct that --format templates expect. */
function eventStruct(event: EventJson) {
  const actor = { ID: event.Actor?.ID ?? '', Attributes: event.Actor?.Attributes ?? {} }
  return makeStruct('*events.Message', {
    Type: event.Type ?? '',
    Action: event.Action ?? '',
    Actor: makeStruct('events.Actor', actor),
    Scope: event.scope ?? '',
    Time: event.time ?? 0,
    TimeNano: event.timeNano ?? 0,
    Status: event.status ?? '',
    ID: event.id ?? '',
    From: event.from ?? '',
  })
}

function eventTemplate(format: string) {
  try {
    const template = compileTemplate(format === 'json' ? '{{json .}}' : format)
    // Run the template on an empty event, so that unknown fields are reported now instead of when
    // the first event arrives.
    runTemplate(template, eventStruct({}))
    return template
  } catch (error) {
    throw exitError(`Error parsing format: ${messageOf(error)}`, 64)
  }
}

/**
 * Formats an event's time, type, action, ID and attributes on one line. `text` is the event's
 * original JSON.
 */
export function formatEvent(event: EventJson, text: string): string {
  const attributes = Object.entries(event.Actor?.Attributes ?? {})
    .toSorted(([one], [other]) => compareText(one, other))
    .map(([key, value]) => `${key}=${value}`)
  const suffix = attributes.length === 0 ? '' : ` (${attributes.join(', ')})`
  const time = formatEventTime(event, text)
  return `${time}${event.Type ?? ''} ${event.Action ?? ''} ${event.Actor?.ID ?? ''}${suffix}`
}

/**
 * Formats an event's time in the local time zone, with nine decimals and a trailing space. Returns
 * '' if the event has no time. The nanoseconds are read from the JSON text, because a JavaScript
 * number cannot hold all their digits.
 */
function formatEventTime(event: EventJson, text: string): string {
  const digits = [...text.matchAll(/"timeNano":(\d+)/g)].at(-1)?.[1]
  const seconds = digits === undefined ? (event.time ?? 0) : Number(digits.slice(0, -9))
  if (seconds === 0) return ''
  const offset = -new Date(seconds * 1000).getTimezoneOffset()
  const local = new Date((seconds + offset * 60) * 1000).toISOString().slice(0, 19)
  const two = (value: number): string => String(Math.trunc(value)).padStart(2, '0')
  const zone =
    offset === 0
      ? 'Z'
      : `${offset < 0 ? '-' : '+'}${two(Math.abs(offset) / 60)}:${two(Math.abs(offset) % 60)}`
  return `${local}.${digits?.slice(-9) ?? '000000000'}${zone} `
}
