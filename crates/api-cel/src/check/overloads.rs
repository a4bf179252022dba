//! The signatures of the operators and functions that new expressions can use.
//! Spec: <https://kubernetes.io/docs/reference/using-api/cel/#cel-options-language-features-and-libraries>.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use crate::types::Type;

/// Each line has names, parameters and a result. A name with a leading dot is a method, and its receiver is the first parameter.
/// `A` and `B` are type variables. If the line ends with a list of types, it applies with each of them in place of `T`.
const SIGNATURES: &str = "
    !_ : bool -> bool
    -_ : T -> T : double int
    _?_:_ : bool A A -> A
    _==_ _!=_ : A A -> bool
    _+_ : T T -> T : bytes double duration int list(A) string uint
    _+_ : duration timestamp -> timestamp
    _+_ _-_ : timestamp duration -> timestamp
    _-_ : T T -> T : double duration int uint
    _-_ : timestamp timestamp -> duration
    _*_ _/_ : T T -> T : double int uint
    _%_ : T T -> T : int uint
    _<_ _<=_ _>_ _>=_ : T T -> bool : bool int uint double string bytes timestamp duration
    _<_ _<=_ _>_ _>=_ : int T -> bool : uint double
    _<_ _<=_ _>_ _>=_ : uint T -> bool : int double
    _<_ _<=_ _>_ _>=_ : double T -> bool : int uint
    _[_] : list(A) int -> A
    _[_] : map(A,B) A -> B
    _[?_] : list(A) int -> optional(A)
    _[?_] : map(A,B) A -> optional(B)
    _[_] _[?_] : optional(list(A)) int -> optional(A)
    _[_] _[?_] : optional(map(A,B)) A -> optional(B)
    @in : A T -> bool : list(A) map(A,B)
    size .size : T -> int : bytes list(A) map(A,B) string

    type : A -> type(A)
    dyn : A -> dyn
    bool : T -> bool : bool string
    bytes : T -> bytes : bytes string
    double : T -> double : double int string uint
    int : T -> int : int double duration string timestamp uint
    uint : T -> uint : uint double int string
    string : T -> string : string bool bytes double duration int timestamp uint net.IP net.CIDR
    duration : T -> duration : duration string
    timestamp : T -> timestamp : timestamp int string

    .getFullYear .getMonth .getDayOfYear .getDayOfMonth .getDate .getDayOfWeek : timestamp -> int
    .getFullYear .getMonth .getDayOfYear .getDayOfMonth .getDate .getDayOfWeek : timestamp string -> int
    .getHours .getMinutes .getSeconds .getMilliseconds : T -> int : timestamp duration
    .getHours .getMinutes .getSeconds .getMilliseconds : timestamp string -> int

    .contains .endsWith .startsWith matches .matches : string string -> bool
    .charAt .substring : string int -> string
    .substring : string int int -> string
    .indexOf .lastIndexOf : string string -> int
    .indexOf .lastIndexOf : string string int -> int
    .lowerAscii .upperAscii .trim strings.quote jsonpatch.escapeKey : string -> string
    .replace : string string string -> string
    .replace : string string string int -> string
    .split .findAll : string string -> list(string)
    .split .findAll : string string int -> list(string)
    .find : string string -> string
    .format : string list(dyn) -> string
    .join : list(string) -> string
    .join : list(string) string -> string

    .isSorted : list(T) -> bool : int uint double bool duration timestamp string bytes
    .min .max : list(T) -> T : int uint double bool duration timestamp string bytes
    .sort : list(T) -> list(T) : int uint double bool duration timestamp string bytes
    .@sortByAssociatedKeys : list(A) list(T) -> list(A) : int uint double bool duration timestamp string bytes
    .sum : list(T) -> T : int uint double duration
    .indexOf .lastIndexOf : list(A) A -> int
    .slice : list(A) int int -> list(A)
    .flatten : list(list(A)) -> list(A)
    .flatten : list(dyn) int -> list(dyn)
    .reverse .distinct : list(A) -> list(A)
    lists.range : int -> list(int)
    sets.contains sets.equivalent sets.intersects : list(A) list(A) -> bool
    cel.@mapInsert : map(A,B) map(A,B) -> map(A,B)

    optional.of optional.ofNonZeroValue : A -> optional(A)
    optional.none : -> optional(A)
    .value : optional(A) -> A
    .hasValue : optional(A) -> bool
    .or : optional(A) optional(A) -> optional(A)
    .orValue : optional(A) A -> A
    .first .last : list(A) -> optional(A)
    optional.unwrap .unwrapOpt : list(optional(A)) -> list(A)

    isURL isQuantity isSemver isIP isCIDR ip.isCanonical : string -> bool
    url : string -> URL
    .getScheme .getHost .getHostname .getPort .getEscapedPath : URL -> string
    .getQuery : URL -> map(string,list(string))
    quantity : string -> Quantity
    sign .asInteger : Quantity -> int
    .isInteger : Quantity -> bool
    .asApproximateFloat : Quantity -> double
    .add .sub : Quantity T -> Quantity : Quantity int
    .isGreaterThan .isLessThan : T T -> bool : Quantity Semver
    .compareTo : T T -> int : Quantity Semver
    semver : string -> Semver
    semver : string bool -> Semver
    isSemver : string bool -> bool
    .major .minor .patch : Semver -> int
    ip : string -> net.IP
    .family : net.IP -> int
    .isUnspecified .isLoopback .isLinkLocalMulticast .isLinkLocalUnicast .isGlobalUnicast : net.IP -> bool
    cidr : string -> net.CIDR
    .containsIP : net.CIDR T -> bool : string net.IP
    .containsCIDR : net.CIDR T -> bool : string net.CIDR
    .ip : net.CIDR -> net.IP
    .prefixLength : net.CIDR -> int
    .masked : net.CIDR -> net.CIDR

    format.dns1035Label format.dns1035LabelPrefix format.dns1123Label format.dns1123LabelPrefix : -> NamedFormat
    format.dns1123Subdomain format.dns1123SubdomainPrefix format.qualifiedName format.labelValue : -> NamedFormat
    format.uri format.uuid format.byte format.date format.datetime : -> NamedFormat
    format.named : string -> optional(NamedFormat)
    .validate : NamedFormat string -> optional(list(string))

    .path : authorization.Authorizer string -> authorization.PathCheck
    .group : authorization.Authorizer string -> authorization.GroupCheck
    .serviceAccount : authorization.Authorizer string string -> authorization.Authorizer
    .resource : authorization.GroupCheck string -> authorization.ResourceCheck
    .subresource .namespace .name : authorization.ResourceCheck string -> authorization.ResourceCheck
    .fieldSelector .labelSelector : authorization.ResourceCheck string -> authorization.ResourceCheck
    .check : T string -> authorization.Decision : authorization.PathCheck authorization.ResourceCheck
    .allowed .errored : authorization.Decision -> bool
    .reason .error : authorization.Decision -> string
";

/// One signature of a function.
#[derive(Debug)]
pub(crate) struct Overload {
    pub(super) is_method: bool,
    pub(crate) parameters: Vec<Type<'static>>,
    pub(super) result: Type<'static>,
}

pub(super) static OVERLOADS: LazyLock<BTreeMap<&str, Vec<Overload>>> = LazyLock::new(|| {
    let mut all: BTreeMap<&str, Vec<Overload>> = BTreeMap::new();
    for (names, rest) in SIGNATURES.lines().filter_map(|line| line.split_once(" :")) {
        let (signature, choices) = rest.split_once(" : ").unwrap_or((rest, "T"));
        for (name, choice) in names.split_whitespace().flat_map(|name| choices.split(' ').map(move |one| (name, one))) {
            let types = signature.replace('T', choice);
            let mut parameters: Vec<_> = types.split_whitespace().filter(|word| *word != "->").map(parse).collect();
            let result = parameters.pop().unwrap_or(Type::Error);
            let is_method = name.starts_with('.');
            all.entry(name.trim_start_matches('.')).or_default().push(Overload { is_method, parameters, result });
        }
    }
    all
});

/// Reads a type of [`SIGNATURES`], or one of [`crate::value::TYPE_NAMES`].
pub(super) fn parse(text: &str) -> Type<'static> {
    let (name, inner) = text.strip_suffix(')').and_then(|text| text.split_once('(')).unwrap_or((text, "dyn"));
    match name {
        "A" => Type::Variable(0),
        "B" => Type::Variable(1),
        "dyn" => Type::Any,
        "null_type" => Type::Null,
        "bool" => Type::Bool,
        "int" => Type::Int,
        "uint" => Type::Uint,
        "double" => Type::Double,
        "string" => Type::Text,
        "bytes" => Type::Bytes,
        "duration" | "google.protobuf.Duration" => Type::Duration,
        "timestamp" | "google.protobuf.Timestamp" => Type::Time,
        "list" => Type::list(parse(inner)),
        "optional" | "optional_type" => Type::optional(parse(inner)),
        "type" => Type::Meta(parse(inner).into()),
        "map" => {
            let (key, value) = inner.split_once(',').unwrap_or((inner, inner));
            Type::map(parse(key), parse(value))
        }
        _ if name.starts_with("net.") || name.starts_with("kubernetes.") => Type::named(name),
        _ => Type::named(&format!("kubernetes.{name}")),
    }
}
