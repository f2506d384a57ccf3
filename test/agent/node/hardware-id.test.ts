// Tests the identifier by which an operator tells the copies of one disk image apart.

import t from 'tap'
import { readHardwareId } from '../../../agent/node/hardware-id.ts'

t.test("a firmware's placeholder is no serial number", async (t) => {
  const idOf = (text: string) =>
    readHardwareId((path) => (path.endsWith('product_serial') ? text : ''))
  for (const text of ['', 'Default string\n', 'To Be Filled By O.E.M.', '0123456789', '0000'])
    t.equal(idOf(text), undefined, text)
  t.equal(idOf('10000000a3b2c1d0\0'), '10000000a3b2c1d0')
})
