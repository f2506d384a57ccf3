// Implements `address add`, `ls` and `rm`.

import { type CommandContext, forEachName } from '../command.ts'
import { writeLine, writeWarning } from '../messages.ts'
import { type ListForm, listFormat, writeList } from '../output/list.ts'

type NodesJson = readonly { readonly Hostname: string }[]

interface AddressJson {
  readonly Address: string
  readonly Constraints?: readonly string[]
  readonly Holders?: NodesJson
  readonly Candidates?: NodesJson
  readonly ConflictMAC?: string
  readonly Notes?: readonly string[]
  readonly Warnings?: readonly string[]
}

const addressForm: ListForm = {
  typeName: '*address.addressContext',
  headings: {
    Address: 'ADDRESS',
    Holder: 'HOLDER',
    Candidates: 'CANDIDATES',
    Constraints: 'CONSTRAINTS',
  },
  table: 'table {{.Address}}\t{{.Holder}}\t{{.Candidates}}\t{{.Constraints}}',
}

export async function addAddress({ api, args, flags, io }: CommandContext): Promise<undefined> {
  const body = { Address: args[0], Constraints: flags.all('constraint') }
  const added = await api.post<AddressJson>('/skep/addresses/create', { body })
  for (const warning of added.Warnings ?? []) writeWarning(io, warning)
  const holder = namesOf(added.Holders)
  writeLine(io.stdout, holder === '' ? added.Address : `${added.Address} is held by ${holder}.`)
  return undefined
}

export async function listAddresses({ api, flags, io }: CommandContext): Promise<undefined> {
  const addresses = await api.get<readonly AddressJson[]>('/skep/addresses')
  const format = flags.text('format')
  const isQuiet = flags.isOn('quiet') && format === ''
  writeList(io.stdout, {
    form: addressForm,
    format: isQuiet ? '{{.Address}}' : listFormat(addressForm, { format, isQuiet: false }),
    rows: addresses.map(({ Address, Holders, Candidates, Constraints = [] }) => ({
      fields: {
        Address,
        Holder: namesOf(Holders),
        Candidates: namesOf(Candidates),
        Constraints: Constraints.join(', '),
      },
    })),
  })
  for (const { Address, ConflictMAC, Notes = [] } of isQuiet ? [] : addresses) {
    if (ConflictMAC !== undefined) {
      writeWarning(io, `${Address} is in use by a machine with the MAC address ${ConflictMAC}.`)
    }
    for (const note of Notes) writeLine(io.stderr, note)
  }
  return undefined
}

export async function removeAddresses({ api, args, io }: CommandContext): Promise<undefined> {
  await forEachName(args, async (address) => {
    await api.delete(`/skep/addresses/${encodeURIComponent(address)}`)
    writeLine(io.stdout, address)
  })
  return undefined
}

function namesOf(nodes: NodesJson = []): string {
  return nodes.map(({ Hostname }) => Hostname).join(', ')
}
