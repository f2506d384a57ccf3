// Applies a virtual DOM tree to the document, changing only the parts that differ from the previous
// tree. This file takes the place of a framework, and no other file creates elements. All text
// passes through `visibleText` here, so a screen cannot forget to escape control characters.

import { visibleText } from './foreign-text.ts'
import { type Content, flatten, type Tree } from './tree.ts'

const svgNamespace = 'http://www.w3.org/2000/svg'
const drawn = new WeakMap<Node, Tree>()

/** Updates the children of `parent` to match the content. */
export function draw(parent: Element, content: Content): void {
  const focused = document.activeElement
  drawChildren(parent, flatten(content))
  // Restore the focus, which an element loses when it is moved.
  if (focused instanceof HTMLElement && focused.isConnected && focused !== document.activeElement) {
    focused.focus({ preventScroll: true })
  }
}

function drawChildren(parent: Element, children: Tree['children']): void {
  const keyed = keepKeyed(parent, children)
  let at = parent.firstChild
  for (const child of children) {
    const key = keyOf(child)
    const old = key === undefined ? at : keyed.get(key)
    keyed.delete(key)
    const node = old && fits(old, child) ? old : make(parent, child)
    if (node === at) at = at.nextSibling
    else parent.insertBefore(node, at)
    if (typeof child !== 'string') update(node as HTMLElement, child)
    else if (node.nodeValue !== child) node.nodeValue = visibleText(child)
  }
  while (at !== null) {
    const next: ChildNode | null = at.nextSibling
    at.remove()
    at = next
  }
}

/**
 * Removes the elements whose keys are no longer present, and returns the remaining keyed elements.
 * Removal comes first to avoid work: otherwise, every element after an obsolete element would have
 * to be moved in front of it.
 */
function keepKeyed(parent: Element, children: Tree['children']): Map<unknown, ChildNode> {
  const keyed = new Map<unknown, ChildNode>()
  let wanted: ReadonlySet<unknown> | undefined
  for (let node = parent.firstElementChild; node !== null; ) {
    const [key, next] = [keyOf(drawn.get(node)), node.nextElementSibling]
    if (key !== undefined) {
      wanted ??= new Set(children.map(keyOf))
      if (wanted.has(key)) keyed.set(key, node)
      else node.remove()
    }
    node = next
  }
  return keyed
}

function keyOf(child: Tree | string | undefined): unknown {
  return typeof child === 'object' ? child.props['key'] : undefined
}

function fits(node: Node, child: Tree | string): boolean {
  if (typeof child === 'string') return node.nodeType === Node.TEXT_NODE
  const before = drawn.get(node)
  return before?.tag === child.tag && keyOf(before) === keyOf(child)
}

function make(parent: Element, child: Tree | string): ChildNode {
  if (typeof child === 'string') return document.createTextNode('')
  return child.tag === 'svg' || parent instanceof SVGElement
    ? document.createElementNS(svgNamespace, child.tag)
    : document.createElement(child.tag)
}

function update(element: HTMLElement, tree: Tree): void {
  if (drawn.get(element) === tree) return
  const before = drawn.get(element)?.props ?? {}
  for (const name in before) if (!(name in tree.props)) setProp(element, name, undefined)
  for (const name in tree.props) {
    if (name !== 'key' && tree.props[name] !== before[name])
      setProp(element, name, tree.props[name])
  }
  drawn.set(element, tree)
  drawChildren(element, tree.children)
}

function setProp(element: HTMLElement, name: string, value: Tree['props'][string]): void {
  if (name.startsWith('on')) Reflect.set(element, name, value ?? null)
  // The Content-Security-Policy forbids the `style` attribute, but allows `style.setProperty`.
  else if (name.startsWith('--')) element.style.setProperty(name, String(value ?? ''))
  else if (value === undefined || value === false) element.removeAttribute(name)
  else element.setAttribute(name, value === true ? '' : visibleText(String(value)))
}
