// Implements `create`, `ls`, `inspect` and `rm` for secrets and configs.

import { defined } from '../../../core/base/defined.ts'
import type { CodedError } from '../../../core/base/error.ts'
import { sanitizeFields } from '../../../core/base/text.ts'
import { targetWarning } from '../../../core/object/volume/backup-target.ts'
import { type ApiClient, formatFilters } from '../api.ts'
import type { ObjectJson } from '../api-json.ts'
import { type CommandContext, exitError, forEachName, messageOf } from '../command.ts'
import { invalid } from '../flags/invalid.ts'
import { filtersOf, recordOf } from '../flags/key-value.ts'
import { type WarningsJson, writeLine, writeWarning, writeWarnings } from '../messages.ts'
import { inspectAll } from '../output/inspect.ts'
import { formatLabels, type ListForm, listFormat, writeList } from '../output/list.ts'
import { compareNatural } from '../output/natural-order.ts'
import { formatLabelRows, formatPrettyTime, inspectFormat } from '../output/pretty.ts'
import { formatHumanDuration } from '../output/units.ts'

/** The two kinds of object that store named data. */
export type DataObjectKind = 'secret' | 'config'

/**
 * The maximum number of bytes to read. This is twice the daemon's limit, so that oversized data
 * reaches the daemon and is rejected with the daemon's error message.
 */
const readSizeMax: Readonly<Record<DataObjectKind, number>> = {
  secret: 2 * 500 * 1024,
  config: 2 * 1000 * 1024,
}

export async function createSecret(context: CommandContext): Promise<undefined> {
  const { args, flags } = context
  const driver = flags.text('driver')
  if (driver !== '' && args.length > 1) {
    throw exitError('When using secret driver secret data must be empty', 1)
  }
  if (driver === '' && args.length < 2) throw exitError('secret file is required', 1)
  const data = driver === '' ? await readData(context, 'secret') : undefined
  await postObject(context, 'secret', {
    ...defined({ Data: data }),
    ...(driver === '' ? {} : { Driver: { Name: driver } }),
  })
  const warning = targetWarning(Buffer.from(data ?? '', 'base64'))
  if (warning !== undefined) writeWarning(context.io, warning)
  return undefined
}

export async function createConfig(context: CommandContext): Promise<undefined> {
  let data: string
  try {
    data = await readData(context, 'config')
  } catch (error) {
    const name = JSON.stringify(context.args[1] ?? '')
    throw exitError(`Error reading content from ${name}: ${messageOf(error)}`, 1)
  }
  await postObject(context, 'config', { Data: data })
  return undefined
}

async function postObject(
  { api, args, flags, io }: CommandContext,
  kind: DataObjectKind,
  fields: object,
) {
  const template = flags.text('template-driver')
  const answer = await api.post<{ readonly ID?: string } & WarningsJson>(`/${kind}s/create`, {
    body: {
      Name: args[0] ?? '',
      Labels: recordOf(flags.all('label')),
      ...fields,
      ...(template === '' ? {} : { Templating: { Name: template } }),
    },
  })
  writeWarnings(io, answer)
  writeLine(io.stdout, answer.ID)
}

/**
 * Reads the file given as the second argument ("-" means stdin), and returns its content in base64.
 */
async function readData({ args, io }: CommandContext, kind: DataObjectKind): Promise<string> {
  const path = args[1] ?? ''
  const source = path === '-' ? 'STDIN' : path
  const fail = (what: string): CodedError => invalid(`error reading from ${source}: ${what}`)
  let bytes: Uint8Array
  try {
    bytes =
      path === '-'
        ? await io.stdin.readAll(readSizeMax[kind])
        : await io.readFile(path, readSizeMax[kind])
  } catch (error) {
    throw fail(messageOf(error))
  }
  if (bytes.length === 0) throw fail('data is empty')
  return Buffer.from(bytes).toString('base64')
}

const forms: Readonly<Record<DataObjectKind, ListForm>> = {
  secret: {
    typeName: '*secret.secretContext',
    headings: {
      ID: 'ID',
      Name: 'NAME',
      Driver: 'DRIVER',
      CreatedAt: 'CREATED',
      UpdatedAt: 'UPDATED',
      Labels: 'LABELS',
    },
    table: 'table {{.ID}}\t{{.Name}}\t{{.Driver}}\t{{.CreatedAt}}\t{{.UpdatedAt}}',
  },
  config: {
    typeName: '*config.configContext',
    headings: {
      ID: 'ID',
      Name: 'NAME',
      CreatedAt: 'CREATED',
      UpdatedAt: 'UPDATED',
      Labels: 'LABELS',
    },
    table: 'table {{.ID}}\t{{.Name}}\t{{.CreatedAt}}\t{{.UpdatedAt}}',
  },
}

export async function listObjects(
  { api, flags, io }: CommandContext,
  kind: DataObjectKind,
): Promise<undefined> {
  const filters = formatFilters(filtersOf(flags.all('filter')))
  const objects = await api.get<readonly ObjectJson[]>(`/${kind}s`, { query: { filters } })
  const sorted = objects.toSorted((one, other) =>
    compareNatural(one.Spec?.Name ?? '', other.Spec?.Name ?? ''),
  )
  const ago = (time: string | undefined): string =>
    `${formatHumanDuration(io.now() - Date.parse(time ?? ''))} ago`
  writeList(io.stdout, {
    form: forms[kind],
    format: listFormat(forms[kind], { format: flags.text('format'), isQuiet: flags.isOn('quiet') }),
    rows: sorted.map((object) => ({
      fields: {
        ID: object.ID,
        Name: object.Spec?.Name ?? '',
        ...(kind === 'secret' ? { Driver: object.Spec?.Driver?.Name ?? '' } : {}),
        CreatedAt: ago(object.CreatedAt),
        UpdatedAt: ago(object.UpdatedAt),
        Labels: formatLabels(object.Spec?.Labels),
      },
      methods: { Label: (name) => object.Spec?.Labels?.[name] ?? '' },
    })),
  })
  return undefined
}

export async function inspectObjects(
  { api, args, flags, io }: CommandContext,
  kind: DataObjectKind,
): Promise<undefined> {
  const format = inspectFormat(flags)
  const find = (name: string) => getObject(api, kind, name)
  if (format !== 'pretty') {
    await inspectAll(io.stdout, {
      names: args,
      format,
      type: kind === 'secret' ? 'swarm.Secret' : 'swarm.Config',
      find,
    })
    return undefined
  }
  let text = ''
  for (const name of args) text += formatObject(sanitizeFields((await find(name)).value), kind)
  io.stdout.write(text)
  return undefined
}

function getObject(api: ApiClient, kind: DataObjectKind, name: string) {
  return api.getRaw<ObjectJson>(`/${kind}s/${encodeURIComponent(name)}`)
}

/** Formats a secret or a config for `inspect --pretty`, in Docker's layout. */
function formatObject(object: ObjectJson, kind: DataObjectKind): string {
  const spec = object.Spec ?? {}
  const labelText = formatLabelRows('Labels', spec.Labels)
  const [created, updated] = [object.CreatedAt, object.UpdatedAt].map(formatPrettyTime)
  if (kind === 'secret') {
    return (
      `ID:              ${object.ID}\nName:              ${spec.Name ?? ''}${labelText}` +
      `\nDriver:            ${spec.Driver?.Name ?? ''}` +
      `\nCreated at:        ${created}\nUpdated at:        ${updated}\n`
    )
  }
  const data = Buffer.from(spec.Data ?? '', 'base64').toString('utf8')
  return (
    `ID:\t\t\t${object.ID}\nName:\t\t\t${spec.Name ?? ''}${labelText}` +
    `\nCreated at:            \t${created}\nUpdated at:            \t${updated}` +
    `\nData:\n${data}\n`
  )
}

export async function removeObjects(
  { api, args, io }: CommandContext,
  kind: DataObjectKind,
): Promise<undefined> {
  await forEachName(args, async (name) => {
    const path = `/${kind}s/${encodeURIComponent(name)}`
    writeWarnings(
      io,
      await api.delete<WarningsJson | undefined>(path, { query: { warnings: '1' } }),
    )
    writeLine(io.stdout, name)
  })
  return undefined
}
