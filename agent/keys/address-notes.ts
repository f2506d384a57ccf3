// Defines what a node remembers about addresses in its identity file, apart from the addresses that
// it uses. Released agents ignore these notes.

import { list, optional, struct, text } from '../../net/wire/check.ts'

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
  /** The managers' addresses that were given to `agent reconnect`, as host:port, newest first. */
  readonly contacts?: readonly string[]
}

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
})
