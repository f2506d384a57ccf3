// Implements `audit`. The trail has at most a few thousand records, so the client filters them.

import { readText } from '../../../net/base/streams.ts'
import { type CommandContext, exitError } from '../command.ts'
import { type FlagValues, given } from '../flags/flags.ts'
import { filtersOf } from '../flags/key-value.ts'
import { parseTimestamp } from '../flags/timestamp.ts'
import { explainOldAgent } from '../hosts/host-api.ts'
import { type WarningsJson, writeLine, writeWarnings } from '../messages.ts'
import { type ListForm, writeFormatted } from '../output/list.ts'

const filterFields = ['Who', 'From', 'Action', 'Kind', 'Name'] as const

type RecordJson = Readonly<Record<'Time' | 'What' | (typeof filterFields)[number], string>>

const auditForm: ListForm = {
  typeName: '*audit.auditContext',
  headings: {
    Time: 'TIME',
    Who: 'WHO',
    From: 'FROM',
    Action: 'ACTION',
    Kind: 'KIND',
    Name: 'NAME',
    What: 'WHAT',
  },
  table: 'table {{.Time}}\t{{.Who}}\t{{.From}}\t{{.What}}',
}

const notRecording =
  'The cluster does not record changes yet, because the audit trail needs state version 4, and Skep 0.1.0 and early builds of 0.2.0 cannot be managers of such a cluster.'

/** The reasons for an empty trail, by the header Skep-Recording. A released agent omits it. */
const emptyReasons: Readonly<Record<string, string>> = {
  true: 'The cluster records changes, but nothing has changed since the recording started.',
  false: `${notRecording} To start recording, run "agent audit --start".`,
  '': 'No changes are recorded. With this version of the agent, the recording starts at the first "agent key create".',
}

export async function showAudit({ api, flags, io }: CommandContext): Promise<undefined> {
  const isWanted = selectionOf(flags, io.now())
  const { headers, body } = await explainOldAgent(
    api.stream('GET', '/skep/audit'),
    'the audit trail',
  )
  const records: readonly RecordJson[] = JSON.parse(await readText(body))
  const rows = records.filter(isWanted).map((record) => ({
    fields: { ...record, Time: `${record.Time.slice(0, 19)}Z` },
  }))
  writeFormatted(io.stdout, { form: auditForm, format: flags.text('format'), rows })
  if (records.length === 0) writeLine(io.stderr, emptyReasons[headers['skep-recording'] ?? ''])
  return undefined
}

export async function startAudit({ api, flags, io }: CommandContext): Promise<undefined> {
  if (flags.isSet('filter', 'format', 'since', 'until')) {
    throw exitError('--start lists nothing, and must be used alone', 125)
  }
  const answer = api.post<WarningsJson>('/skep/audit/start')
  writeWarnings(io, await explainOldAgent(answer, '"agent audit --start"'))
  writeLine(io.stdout, 'The cluster records all changes. "agent audit" lists them.')
  return undefined
}

/** A record must match one value of every filter. A value may be one word, as "ci" is of "key ci". */
function selectionOf(flags: FlagValues, nowMs: number): (record: RecordJson) => boolean {
  const msOf = (text: string): number => Number(parseTimestamp(text, nowMs)) * 1_000
  const [sinceMs = 0, untilMs = Infinity] = [
    given(flags, 'since', msOf),
    given(flags, 'until', msOf),
  ]
  const tests = Object.entries(filtersOf(flags.all('filter'))).map(([name, values]) => {
    const field = filterFields.find((each) => each.toLowerCase() === name)
    if (field === undefined) {
      throw exitError(`invalid filter '${name}': use ${filterFields.join(', ').toLowerCase()}`, 1)
    }
    return (record: RecordJson): boolean =>
      [record[field], ...record[field].split(/,? /)].some((word) => values.includes(word))
  })
  return (record) => {
    // The list shows whole seconds, and a time that it shows must select its record.
    const ms = Date.parse(record.Time)
    return ms >= sinceMs && ms - (ms % 1_000) <= untilMs && tests.every((test) => test(record))
  }
}
