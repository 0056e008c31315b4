//! Converts between TOML values and S3's XML. One [`Field`] describes both directions, so that they cannot disagree.

use super::Checked;
use super::syntax::Node;
use ashlar_s3::xml::Element;
use toml::{Table, Value};

/// A TOML key and the path of its element, such as `Expiration/Days`.
#[derive(Clone, Copy)]
pub(super) struct Field(pub(super) &'static str, pub(super) &'static str, pub(super) Shape);

#[derive(Clone, Copy)]
pub(super) enum Shape {
    Text,
    /// The element's text starts with this, and the TOML value does not.
    Prefixed(&'static str),
    /// Midnight UTC.
    Date,
    Number,
    Size,
    Flag,
    /// A flag that is true by default, and the texts for false and true.
    Switch([&'static str; 2]),
    /// An empty element that is present if the flag is true.
    Marker,
    /// An element with this `Name`, and the text in its `Value`.
    Named(&'static str),
    /// One element for each string.
    Texts,
    /// One element with `Key` and `Value` for each entry.
    Pairs,
    /// With an empty path, the fields belong to the enclosing element.
    Table(&'static [Field]),
    /// One element for each table.
    Tables(&'static [Field]),
}

const MIDNIGHT: &str = "T00:00:00.000Z";

#[derive(Default)]
pub(super) struct Xml {
    name: String,
    text: String,
    children: Vec<Xml>,
}

impl Xml {
    pub(super) fn new(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    pub(super) fn of(element: &Element) -> Self {
        let children = element.children.iter().map(Self::of).collect();
        Self { name: element.name.clone(), text: element.content().to_owned(), children }
    }

    /// Adds the elements for a TOML value.
    pub(super) fn write(&mut self, Field(_, path, shape): Field, node: &Node) -> Checked<()> {
        match shape {
            Shape::Text => self.add(path, node.text()?),
            Shape::Prefixed(prefix) => self.add(path, format!("{prefix}{}", node.text()?)),
            Shape::Date => {
                let date = node.text()?.parse::<jiff::civil::Date>();
                let date = date.map_err(|_| node.expected("a date such as 2040-01-31"))?;
                self.add(path, format!("{date}{MIDNIGHT}"));
            }
            Shape::Number => self.add(path, node.number()?.to_string()),
            Shape::Size => self.add(path, node.bytes()?.to_string()),
            Shape::Flag => self.add(path, node.flag()?.to_string()),
            Shape::Switch(texts) => self.add(path, texts[usize::from(node.flag()?)].to_owned()),
            Shape::Marker if node.flag()? => self.add(path, String::new()),
            Shape::Marker => {}
            Shape::Named(name) => self.add_pair(path, "Name", name, node.text()?),
            Shape::Texts => node.texts()?.into_iter().for_each(|text| self.add(path, text)),
            Shape::Pairs => {
                for entry in node.entries()? {
                    self.add_pair(path, "Key", &entry.key, entry.text()?);
                }
            }
            Shape::Table(fields) if path.is_empty() => self.write_table(fields, node)?,
            Shape::Table(fields) => self.append(path).write_table(fields, node)?,
            Shape::Tables(fields) => {
                for item in node.items()? {
                    self.append(path).write_table(fields, item)?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn write_table(&mut self, fields: &[Field], node: &Node) -> Checked<()> {
        node.check_keys(&Vec::from_iter(fields.iter().map(|field| field.0)))?;
        for &field @ Field(key, path, shape) in fields {
            match (node.get(key), shape) {
                (Some(value), _) => self.write(field, value)?,
                (None, Shape::Switch([_, on])) => self.add(path, on.to_owned()),
                (None, _) => {}
            }
        }
        Ok(())
    }

    pub(super) fn add(&mut self, path: &str, text: String) {
        self.append(path).text = text;
    }

    fn add_pair(&mut self, path: &str, label: &str, name: &str, value: String) {
        let pair = self.append(path);
        pair.add(label, name.to_owned());
        pair.add("Value", value);
    }

    /// A new element at `path`. Its ancestors are created unless they exist.
    pub(super) fn append(&mut self, path: &str) -> &mut Self {
        let (name, rest) = path.split_once('/').unwrap_or((path, ""));
        let found = self.position(name).filter(|_| !rest.is_empty());
        let index = found.unwrap_or_else(|| {
            self.children.push(Self::new(name));
            self.children.len() - 1
        });
        let child = &mut self.children[index];
        if rest.is_empty() { child } else { child.append(rest) }
    }

    /// Removes the elements of a field and returns their value. Whatever the field cannot express stays.
    pub(super) fn read(&mut self, Field(_, path, shape): Field) -> Option<Value> {
        let mut one = |convert: &dyn Fn(&str) -> Option<Value>| {
            self.take(path, &mut |it| convert(&it.text).filter(|_| it.children.is_empty())).pop()
        };
        let array = |items: Vec<Value>| (!items.is_empty()).then_some(Value::Array(items));
        match shape {
            Shape::Text => one(&|text| Some(text.into())),
            Shape::Prefixed(prefix) => one(&|text| text.strip_prefix(prefix).map(Value::from)),
            Shape::Date => one(&|text| text.strip_suffix(MIDNIGHT).map(Value::from)),
            Shape::Number | Shape::Size => one(&|text| text.parse().ok().map(Value::Integer)),
            Shape::Flag => one(&|text| text.parse().ok().map(Value::Boolean)),
            Shape::Switch([_, on]) => {
                one(&|text| Some((text == on).into())).filter(|it| it.as_bool() == Some(false))
            }
            Shape::Marker => one(&|_| Some(true.into())),
            Shape::Named(name) => {
                let mut convert = |it: &mut Self| it.pair("Name").filter(|pair| pair.0 == name);
                self.take(path, &mut convert).pop().map(|(_, value)| value)
            }
            Shape::Texts => array(self.take(path, &mut |it| Some(it.text.as_str().into()))),
            Shape::Pairs => {
                let pairs = Table::from_iter(self.take(path, &mut |it| it.pair("Key")));
                (!pairs.is_empty()).then_some(Value::Table(pairs))
            }
            Shape::Table(fields) if path.is_empty() => self.read_table(fields),
            Shape::Table(fields) => self.take(path, &mut |it| it.read_table(fields)).pop(),
            Shape::Tables(fields) => array(self.take(path, &mut |it| it.read_table(fields))),
        }
    }

    /// `None` if an element is left over.
    fn read_table(&mut self, fields: &[Field]) -> Option<Value> {
        let entry = |&field: &Field| Some((field.0.to_owned(), self.read(field)?));
        let table = fields.iter().filter_map(entry).collect();
        self.is_consumed().then_some(Value::Table(table))
    }

    /// Removes the elements at `path` that `convert` accepts, and the ancestors that this leaves empty.
    fn take<T>(&mut self, path: &str, convert: &mut dyn FnMut(&mut Self) -> Option<T>) -> Vec<T> {
        let (name, rest) = path.split_once('/').unwrap_or((path, ""));
        let mut taken = Vec::new();
        self.children.retain_mut(|child| {
            if child.name != name {
                return true;
            }
            if rest.is_empty() {
                return convert(child).map(|value| taken.push(value)).is_none();
            }
            let inner = child.take(rest, convert);
            let is_emptied = !inner.is_empty() && child.children.is_empty();
            taken.extend(inner);
            !is_emptied
        });
        taken
    }

    /// Whether nothing of meaning is left. An empty filter selects everything, as no filter does.
    pub(super) fn is_consumed(&self) -> bool {
        let is_void = |it: &Self| matches!(&*it.name, "Filter" | "And") && it.is_consumed();
        self.children.iter().all(is_void)
    }

    fn pair(&self, label: &str) -> Option<(String, Value)> {
        let text = |name| Some(self.children[self.position(name)?].text.clone());
        Some((text(label)?, text("Value")?.into()))
    }

    fn position(&self, name: &str) -> Option<usize> {
        self.children.iter().position(|child| child.name == name)
    }
}

impl std::fmt::Display for Xml {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // S3 uses <And> only for several conditions.
        if let ("And", [only]) = (&*self.name, &self.children[..]) {
            return only.fmt(f);
        }
        write!(f, "<{}>", self.name)?;
        for letter in self.text.chars() {
            match letter.is_control() || "<>&".contains(letter) {
                true => write!(f, "&#{};", u32::from(letter))?,
                false => write!(f, "{letter}")?,
            }
        }
        self.children.iter().try_for_each(|child| child.fmt(f))?;
        write!(f, "</{}>", self.name)
    }
}
