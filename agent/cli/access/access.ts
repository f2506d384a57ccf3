// Implements `key create`, `key ls`, `key rm` and `stack allow`.

import { CodedError } from '../../../core/base/error.ts'
import { formatUtc, parseDuration } from '../../../core/base/time.ts'
import type { RemainJson } from '../../../core/command/access/key-remains.ts'
import { type CommandContext, exitError, forEachName, isListVerb } from '../command.ts'
import { given } from '../flags/flags.ts'
import { explainOldAgent } from '../hosts/host-api.ts'
import {
  type WarningsJson,
  writeLine,
  writeLines,
  writeWarning,
  writeWarnings,
} from '../messages.ts'
import { expiryFields, writeExpiry } from '../output/expiry.ts'
import { type ListForm, listFormat, writeFormatted, writeList } from '../output/list.ts'

export interface KeyJson {
  readonly ID: string
  readonly Name: string
  readonly Role: string
  readonly Stack: string
  readonly State: string
  readonly CreatedAt: string
  readonly ExpiresAt: string | null
}

interface RemovedKeyJson extends Pick<KeyJson, 'Role' | 'Stack'> {
  readonly Remains: readonly RemainJson[]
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
    CreatedAt: 'CREATED AT',
    Expires: 'EXPIRES',
    ExpiresAt: 'EXPIRES AT',
  },
  table: 'table {{.Name}}\t{{.Role}}\t{{.Stack}}\t{{.State}}\t{{.Created}}\t{{.Expires}}',
}

const grantForm: ListForm = {
  typeName: '*stack.grantContext',
  headings: { Stack: 'STACK', Grant: 'GRANT' },
  table: 'table {{.Grant}}',
}

const explained = <T>(answer: Promise<T>): Promise<T> => explainOldAgent(answer, 'access keys')

export async function createKey({ api, args, flags, io }: CommandContext): Promise<undefined> {
  const body = {
    Name: args[0],
    Role: flags.text('role') || undefined,
    Stack: flags.text('stack'),
    ExpiresIn: given(flags, 'expires', parseDuration),
    AllowHostAccess: flags.isOn('allow-host-access'),
  }
  const answer = await explained(
    api.post<GrantsJson & { readonly Key: string }>('/skep/keys/create', {
      body,
    }),
  )
  writeWarnings(io, answer)
  const rights: Readonly<Record<string, string>> = {
    read: 'may read the whole cluster, including environment variables, configs and logs, but no secrets or join tokens.',
    deploy: `may change stack ${body.Stack}, which ${describeGrants(answer.Grants)}`,
    admin: 'may do everything, and is therefore root on every node.',
  }
  const advice = `Key ${body.Name} ${rights[body.Role ?? '']}

    ${answer.Key}

Save the key now, because it cannot be shown again. To use it, set the variable AGENT_KEY.`
  writeLine(io.stdout, flags.isOn('quiet') ? answer.Key : advice)
  writeExpiry(io, `Key ${body.Name}`, body.ExpiresIn)
  return undefined
}

function describeGrants(grants: readonly string[]): string {
  return grants.length === 0 ? 'has no grants.' : `may use: ${grants.join(' ')}`
}

export async function listKeys({ api, flags, io }: CommandContext): Promise<undefined> {
  const keys = await explained(api.get<readonly KeyJson[]>('/skep/keys'))
  const rows = keys.map((key) => ({
    fields: { ...key, Created: formatUtc(key.CreatedAt, 'minute'), ...expiryFields(key.ExpiresAt) },
  }))
  const format = flags.isOn('quiet')
    ? '{{.Name}}'
    : listFormat(keyForm, { format: flags.text('format'), isQuiet: false })
  writeList(io.stdout, { form: keyForm, format, rows })
  return undefined
}

export async function removeKeys({ api, args, io }: CommandContext): Promise<undefined> {
  await forEachName(args, async (name) => {
    const path = `/skep/keys/${encodeURIComponent(name)}`
    const removed = await explained(
      api.delete<RemovedKeyJson | undefined>(path, { query: { remains: '1' } }),
    )
    writeLine(io.stdout, name)
    for (const line of describeRemains(name, removed)) writeLine(io.stderr, line)
  })
  return undefined
}

function describeRemains(name: string, removed: RemovedKeyJson | undefined): readonly string[] {
  if (removed === undefined)
    return [
      `This manager is too old to list what key ${name} has left running. Check "agent service ls".`,
    ]
  const { Role, Stack, Remains } = removed
  const lines = Remains.map(({ Kind, ID, Name, Node }) =>
    Node === undefined ? `  ${Kind} ${Name}` : `  ${Kind} ${ID} of ${Name} on node ${Node}`,
  )
  if (lines.length > 0)
    lines.unshift(
      `Key ${name} may have started or changed the following, which its removal does not stop:`,
    )
  if (Role === 'admin')
    return [
      ...lines,
      `Key ${name} could also create other keys and run anything on every node. If it was leaked, treat all managers as stolen (docs/security.md).`,
    ]
  if (lines.length === 0) return []
  return [
    ...lines,
    `If the key was leaked, run "agent stack rm --detach=false ${Stack}", which keeps the volumes, and deploy the stack with new secrets. Read docs/security.md first.`,
  ]
}

export async function allowGrants({ api, args, flags, io }: CommandContext): Promise<undefined> {
  // If a grant (KIND:VALUE) follows, "ls" is the name of a stack.
  const isListing = args.length === 2 && isListVerb(args[0]) && !args[1]?.includes(':')
  const [stack = '', ...Grants] = args.slice(isListing ? 1 : 0)
  const path = `/skep/stacks/${encodeURIComponent(stack)}`
  if (Grants.length === 0) {
    if (flags.isOn('rm')) throw exitError('--rm needs at least one grant after the stack', 125)
    const listed = await explained(api.get<GrantsJson>(`${path}/grants`))
    const rows = listed.Grants.map((Grant) => ({ fields: { Stack: stack, Grant } }))
    const format = flags.text('format')
    if (format === '') writeLines(io.stdout, listed.Grants)
    else writeFormatted(io.stdout, { form: grantForm, format, rows })
    return undefined
  }
  if (flags.isSet('format')) throw exitError('--format lists the grants: omit GRANT', 125)
  const action = flags.isOn('rm') ? 'deny' : 'allow'
  const answer = await explained(api.post<GrantsJson>(`${path}/${action}`, { body: { Grants } }))
  writeWarnings(io, answer)
  writeLine(io.stdout, `Stack ${stack} ${describeGrants(answer.Grants)}`)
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
