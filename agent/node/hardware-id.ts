// Finds an identifier that an operator can also read on the machine's label or in its inventory. Unlike
// /etc/machine-id, it differs between the copies of a disk image.

import { readTextIfAny } from '../../net/linux/kernel-files.ts'
import { isExternalInterface } from '../base/addresses.ts'

/** Boards such as the Raspberry Pi have the first file, and PCs have the second. */
const serialPaths = [
  '/sys/firmware/devicetree/base/serial-number',
  '/sys/class/dmi/id/product_serial',
]
/** Makers of cheap boards leave the firmware's placeholder, such as "Default string" or "0123456789". */
const placeholder = /^(\D*|0+|0?123456789\d*)$/

/** Returns the serial number and the first MAC address, as far as the machine has them. */
export function readHardwareId(read: (path: string) => string = readTextIfAny): string | undefined {
  const textOf = (path: string): string => read(path).replaceAll('\0', '').trim().slice(0, 64)
  const serial = serialPaths.map(textOf).find((text) => !placeholder.test(text))
  // Some boards of one batch share a serial number, so the address is added.
  const mac = interfaceNames()
    .map((name) => textOf(`/sys/class/net/${name}/address`))
    .find((text) => text.length === 17)
  return [serial ?? [], mac ?? []].flat().join(' ') || undefined
}

function interfaceNames(): readonly string[] {
  const names = [...readTextIfAny('/proc/net/dev').matchAll(/^ *(\S+):/gm)].map(
    ([, name = '']) => name,
  )
  return names.filter(isExternalInterface).sort()
}
