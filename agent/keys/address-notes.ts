// Defines what a node remembers about addresses in its identity file, apart from the addresses that
// it uses. An agent ignores the notes that it does not know.

import type { OutsideAddress } from '../../core/object/node.ts'
import { list, optional, struct, text } from '../../net/wire/check.ts'
import { readOutsideAddresses } from '../../net/wire/session-messages.ts'

/** The addresses of managers that are not in the member table (agent/node/peer-addresses.ts). */
export interface ManagerAddresses {
  readonly found: readonly OutsideAddress[]
  readonly shared: readonly OutsideAddress[]
}

export interface AddressNotes {
  /** The interfaces that init, join or restore named instead of an IP address. */
  readonly advertiseInterface?: string
  readonly listenInterface?: string
  readonly dataPathInterface?: string
  /** The interface on which this machine had its default address when the node first saw it. */
  readonly homeInterface?: string
  /**
   * The node's addresses that this machine has had at some time. They distinguish an address that
   * has vanished from the address of a NAT router, which the machine never had.
   */
  readonly ownHosts?: readonly string[]
  /** The host:port that this node advertised before its last change of address. */
  readonly formerAddress?: string
  /**
   * The addresses that a search for the managers tries, as host:port, newest first. They were given to
   * `agent join` or `agent reconnect`, or have led to a manager.
   */
  readonly contacts?: readonly string[]
  readonly managers?: ManagerAddresses
  /** The domains at which the managers accept HTTPS (agent/node/https-path.ts). */
  readonly domains?: readonly string[]
  /** The URL of the proxy for those domains, which may contain a password. */
  readonly proxy?: string
  /** The node's last labels as shell words. After a restore, they help an administrator to recognize the node. */
  readonly labels?: string
}

export const labelsCharactersMax = 230
export const proxyCharactersMax = 1_000

/** The maximum number of contacts. It equals the maximum number of addresses in a join token. */
export const contactsMax = 16

const shortText = text(300)

export const readAddressNotes = struct<AddressNotes>('addressNotes', {
  advertiseInterface: optional(shortText),
  listenInterface: optional(shortText),
  dataPathInterface: optional(shortText),
  homeInterface: optional(shortText),
  ownHosts: optional(list(shortText, 3, 'value')),
  formerAddress: optional(shortText),
  contacts: optional(list(shortText, contactsMax, 'value')),
  domains: optional(list(shortText, 2, 'value')),
  proxy: optional(text(proxyCharactersMax)),
  labels: optional(text(labelsCharactersMax)),
  managers: optional(
    struct<ManagerAddresses>('managers', {
      found: readOutsideAddresses,
      shared: readOutsideAddresses,
    }),
  ),
})

/** Returns the notes with these addresses as the newest contacts. */
export function withContacts(
  notes: AddressNotes | undefined,
  addresses: readonly string[],
): AddressNotes {
  const all = new Set([...addresses, ...(notes?.contacts ?? [])])
  return { ...notes, contacts: [...all].slice(0, contactsMax) }
}

/** The found addresses also become contacts, which version 0.3.0 uses after a rollback. */
export function withManagers(
  notes: AddressNotes | undefined,
  managers: ManagerAddresses,
): AddressNotes {
  const found = managers.found.map(({ address }) => address)
  return { ...withContacts(notes, found), managers }
}
