// Implements `key create`, `key ls`, `key rm`, `stack allow` and `audit`.

import { CodedError } from '../../../core/base/error.ts'
import { type CommandContext, exitError, forEachName } from '../command.ts'
import { explainOldAgent } from '../hosts/host-api.ts'
import { type WarningsJson, writeLine, writeWarning, writeWarnings } from '../messages.ts'
import { type ListForm, listFormat, writeList } from '../output/list.ts'
import { durationNsOf } from '../swarm/named-tokens.ts'

export interface KeyJson {
  readonly ID: string
  readonly Name: string
  readonly Role: string
  readonly Stack: string
  readonly State: string
  readonly CreatedAt: string
  readonly ExpiresAt: string | null
}

interface GrantsJson extends WarningsJson {
  readonly Grants: readonly string[]
}

const keyForm: ListForm = {
  typeName: '*key.keyContext',
  headings: {
    ID: 'ID',
    Name: 'NAME',
    Role: 'ROLE',
    Stack: 'STACK',
    State: 'STATE',
    Created: 'CREATED',
    Expires: 'EXPIRES',
  },
  table: 'table {{.Name}}\t{{.Role}}\t{{.Stack}}\t{{.State}}\t{{.Created}}\t{{.Expires}}',
}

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

const explained = <T>(answer: Promise<T>): Promise<T> => explainOldAgent(answer, 'access keys')

export async function createKey({ api, args, flags, io }: CommandContext): Promise<undefined> {
  const body = {
    Name: args[0],
    Role: flags.text('role') || undefined,
    Stack: flags.text('stack'),
    ExpiresIn: durationNsOf(flags, 'expires'),
    AllowHostAccess: flags.isOn('allow-host-access'),
  }
  const answer = await explained(
    api.post<GrantsJson & { readonly Key: string }>('/skep/keys/create', {
      body,
    }),
  )
  writeWarnings(io, answer)
  const rights: Readonly<Record<string, string>> = {
    read: 'may read the whole cluster, except for secrets and join tokens.',
    deploy: `may change stack ${body.Stack}, which ${describeGrants(answer.Grants)}`,
    admin: 'may do everything, and is therefore root on every node.',
  }
  const advice = `Key ${body.Name} ${rights[body.Role ?? '']}

    ${answer.Key}

Save the key now, because it cannot be shown again. To use it, set the variable AGENT_KEY.`
  writeLine(io.stdout, flags.isOn('quiet') ? answer.Key : advice)
  return undefined
}

function describeGrants(grants: readonly string[]): string {
  return grants.length === 0 ? 'has no grants.' : `may use: ${grants.join(' ')}`
}

export async function listKeys({ api, flags, io }: CommandContext): Promise<undefined> {
  const keys = await explained(api.get<readonly KeyJson[]>('/skep/keys'))
  const date = (time: string): string => `${time.slice(0, 16).replace('T', ' ')} UTC`
  const rows = keys.map(({ CreatedAt, ExpiresAt, ...key }) => ({
    fields: { ...key, Created: date(CreatedAt), Expires: ExpiresAt ? date(ExpiresAt) : 'never' },
  }))
  const format = flags.isOn('quiet')
    ? '{{.Name}}'
    : listFormat(keyForm, { format: flags.text('format'), isQuiet: false })
  writeList(io.stdout, { form: keyForm, format, rows })
  return undefined
}

export async function removeKeys({ api, args, io }: CommandContext): Promise<undefined> {
  await forEachName(args, async (name) => {
    await explained(api.delete(`/skep/keys/${encodeURIComponent(name)}`))
    writeLine(io.stdout, name)
  })
  return undefined
}

export async function allowGrants({ api, args, flags, io }: CommandContext): Promise<undefined> {
  const [stack = '', ...Grants] = args
  const path = `/skep/stacks/${encodeURIComponent(stack)}`
  if (Grants.length === 0) {
    if (flags.isOn('rm')) throw exitError('--rm needs at least one grant after the stack', 125)
    for (const grant of (await explained(api.get<GrantsJson>(`${path}/grants`))).Grants) {
      writeLine(io.stdout, grant)
    }
    return undefined
  }
  const action = flags.isOn('rm') ? 'deny' : 'allow'
  const answer = await explained(api.post<GrantsJson>(`${path}/${action}`, { body: { Grants } }))
  writeWarnings(io, answer)
  writeLine(io.stdout, `Stack ${stack} ${describeGrants(answer.Grants)}`)
  return undefined
}

export async function showAudit({ api, flags, io }: CommandContext): Promise<undefined> {
  const records = await explained(api.get<readonly { readonly Time: string }[]>('/skep/audit'))
  const rows = records.map((record) => ({
    fields: { ...record, Time: `${record.Time.slice(0, 19)}Z` },
  }))
  const format = listFormat(auditForm, { format: flags.text('format'), isQuiet: false })
  writeList(io.stdout, { form: auditForm, format, rows })
  return undefined
}

/** Names the keys that a rotation of the cluster key is about to revoke. An older agent has none. */
export async function warnAboutKeys({ api, io }: CommandContext): Promise<void> {
  const keys = await api.get<readonly KeyJson[]>('/skep/keys').catch((error: unknown) => {
    if (error instanceof CodedError) return []
    throw error
  })
  const names = keys.filter(({ State }) => State === 'active').map(({ Name }) => Name)
  if (names.length === 0) return
  writeWarning(
    io,
    `The rotation revokes these access keys: ${names.join(', ')}. Replace them with "agent key rm" and "agent key create" on a manager.`,
  )
}
