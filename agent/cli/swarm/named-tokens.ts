// Implements `token create`, `token ls`, `token inspect` and `token rm`.

import { CodedError } from '../../../core/base/error.ts'
import { parseDuration } from '../../../core/base/time.ts'
import { formatNames } from '../../../core/status/wording.ts'
import type { InfoJson } from '../api-json.ts'
import { type CommandContext, exitError, forEachName, unlessFailing } from '../command.ts'
import { given } from '../flags/flags.ts'
import { recordOf } from '../flags/key-value.ts'
import { readInt } from '../flags/number.ts'
import { type WarningsJson, writeLine, writeWarning, writeWarnings } from '../messages.ts'
import { expiryFields, writeExpiry } from '../output/expiry.ts'
import { formatLabels, type ListForm, listFormat, writeList } from '../output/list.ts'
import { getCluster } from './cluster-spec.ts'
import { writeNatAdvice } from './join-tokens.ts'

interface TokenJson {
  readonly ID: string
  readonly Name: string
  readonly Role: string
  readonly Labels: Readonly<Record<string, string>>
  readonly State: string
  readonly Uses: number
  readonly MaxUses: number | null
  readonly ExpiresAt: string | null
  readonly Nodes: readonly { readonly Hostname: string }[]
}

const tokenForm: ListForm = {
  typeName: '*token.tokenContext',
  headings: {
    ID: 'ID',
    Name: 'NAME',
    Role: 'ROLE',
    State: 'STATE',
    UsesLeft: 'USES LEFT',
    Expires: 'EXPIRES',
    ExpiresAt: 'EXPIRES AT',
    Labels: 'LABELS',
    Nodes: 'NODES',
  },
  table:
    'table {{.Name}}\t{{.Role}}\t{{.State}}\t{{.UsesLeft}}\t{{.Expires}}\t{{.Labels}}\t{{.Nodes}}',
}

const pathOf = (name: string): string => `/skep/tokens/${encodeURIComponent(name)}`

export async function createToken({ api, args, flags, io }: CommandContext): Promise<undefined> {
  const role = flags.isSet('role') ? flags.text('role') : 'worker'
  if (role !== 'worker' && role !== 'manager') {
    throw exitError(`invalid --role ${JSON.stringify(role)}: specify worker or manager`, 125)
  }
  const body = {
    Name: args[0],
    Role: role,
    Labels: recordOf(flags.all('label')),
    MaxUses: flags.isSet('uses') ? readInt(flags.text('uses')) : undefined,
    ExpiresIn: given(flags, 'expires', parseDuration),
    RemoveAfter: given(flags, 'remove-after', parseDuration),
  }
  const answer = await api.post<{ readonly Token: string } & WarningsJson>('/skep/tokens/create', {
    body,
  })
  writeWarnings(io, answer)
  const { Token } = answer
  const advice = `To add a ${role} with the token ${body.Name}, run the following command:

    agent join ${Token}

Save the token now, because it cannot be shown again. In a disk image or in cloud-init, add --defer.`
  writeLine(io.stdout, flags.isOn('quiet') ? Token : advice)
  writeExpiry(io, `Token ${body.Name}`, body.ExpiresIn)
  // The token exists already, so a failure of these requests must not fail the command.
  if (!flags.isOn('quiet')) await unlessFailing(adviseOnAddress({ api, io }))
  return undefined
}

async function adviseOnAddress({ api, io }: Pick<CommandContext, 'api' | 'io'>): Promise<void> {
  const host = (await api.get<InfoJson>('/info')).Swarm?.NodeAddr
  if (host) writeNatAdvice(io, await getCluster(api), host)
}

export async function listTokens({ api, flags, io }: CommandContext): Promise<undefined> {
  const tokens = await api.get<readonly TokenJson[]>('/skep/tokens')
  const rows = tokens.map(({ ID, Name, Role, State, Labels, Uses, MaxUses, ExpiresAt, Nodes }) => ({
    fields: {
      ID,
      Name,
      Role,
      State,
      UsesLeft: MaxUses === null ? 'unlimited' : `${MaxUses - Uses} of ${MaxUses}`,
      ...expiryFields(ExpiresAt),
      Labels: formatLabels(Labels),
      Nodes: formatNames(Nodes.map(({ Hostname }) => Hostname)),
    },
  }))
  const format = flags.isOn('quiet')
    ? '{{.Name}}'
    : listFormat(tokenForm, { format: flags.text('format'), isQuiet: false })
  writeList(io.stdout, { form: tokenForm, format, rows })
  return undefined
}

export async function removeTokens({ api, args, io }: CommandContext): Promise<undefined> {
  await forEachName(args, async (name) => {
    const { ID, Nodes } = await api.get<TokenJson>(pathOf(name))
    await api.delete(pathOf(ID))
    writeLine(io.stdout, name)
    if (Nodes.length === 0) return
    const names = formatNames(Nodes.map(({ Hostname }) => Hostname))
    writeWarning(io, `The nodes that joined with ${name} stay in the cluster: ${names}.`)
  })
  return undefined
}

/** Names the usable tokens that a rotation of the cluster key has revoked. */
export function warnAboutRevoked({ io }: CommandContext, names: readonly string[]): void {
  if (names.length === 0) return
  writeWarning(
    io,
    `The rotation has revoked these join tokens, also in disk images: ${formatNames(names)}. Replace them with "agent token rm" and "agent token create".`,
  )
}

/** Returns the names of the usable tokens. An older agent has no such tokens. */
export async function activeTokenNames({ api }: CommandContext): Promise<readonly string[]> {
  try {
    const tokens = await api.get<readonly TokenJson[]>('/skep/tokens')
    return tokens.filter(({ State }) => State === 'active').map(({ Name }) => Name)
  } catch (error) {
    if (error instanceof CodedError) return []
    throw error
  }
}
