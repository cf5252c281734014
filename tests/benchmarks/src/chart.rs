//! Line charts as SVG, in panels of equal size.

/// The size of a panel without its margins, in the unit of the drawing.
const WIDTH: f64 = 360.0;
const HEIGHT: f64 = 220.0;
const MARGIN: f64 = 70.0;
/// The number of panels side by side.
const COLUMNS: usize = 2;

/// A point of a panel.
#[derive(Clone, Copy)]
pub(crate) struct Point {
    /// The place on the x axis, from 0 to 1.
    pub(crate) across: f64,
    pub(crate) value: f64,
}

/// One chart, whose y axis begins at zero.
pub(crate) struct Panel {
    shapes: Vec<String>,
    top: f64,
    lines: u32,
}

/// Returns a drawing with these panels.
pub(crate) fn draw(panels: &[Panel]) -> String {
    let outer_width = WIDTH + 2.0 * MARGIN;
    let outer_height = HEIGHT + 2.0 * MARGIN;
    let width = outer_width * COLUMNS as f64;
    let height = outer_height * panels.len().div_ceil(COLUMNS) as f64;
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" font-family=\"sans-serif\" \
         font-size=\"12\">\n<rect width=\"{width}\" height=\"{height}\" fill=\"white\"/>\n"
    );

    for (index, panel) in panels.iter().enumerate() {
        let x = MARGIN + outer_width * (index % COLUMNS) as f64;
        let y = MARGIN + outer_height * (index / COLUMNS) as f64;
        svg += &format!("<g transform=\"translate({x} {y})\">\n{}\n</g>\n", panel.shapes.join("\n"));
    }
    svg + "</svg>\n"
}

impl Panel {
    /// Returns a panel with a grid, and with room for values up to `highest`.
    pub(crate) fn new(title: &str, unit: &str, highest: f64) -> Panel {
        let top = highest.max(1.0) * 1.15;
        let title = format!(r#"<text y="-24" font-weight="bold">{title}</text>"#);
        let mut panel = Panel { shapes: vec![title], top, lines: 0 };

        let mut steps = (0..12).flat_map(|power| [1.0, 2.0, 5.0].map(|digit| digit * 10_f64.powi(power)));
        let step = steps.find(|step| top / step <= 8.0).unwrap_or(top);
        for value in (0..=8).map(|line| f64::from(line) * step).filter(|value| *value <= top) {
            panel.rule(value, r##"stroke="#ddd""##);
            let y = panel.y(value) + 4.0;
            panel.shapes.push(format!(r#"<text x="-6" y="{y:.1}" text-anchor="end">{value} {unit}</text>"#));
        }
        panel
    }

    /// Draws a limit as a dashed line.
    pub(crate) fn limit(&mut self, value: f64) {
        self.rule(value, r##"stroke="#b00" stroke-dasharray="4 3""##);
    }

    /// Names a place on the x axis.
    pub(crate) fn label(&mut self, across: f64, text: &str) {
        let x = WIDTH * across;
        let y = HEIGHT + 18.0;
        self.shapes.push(format!(r#"<text x="{x:.1}" y="{y}" text-anchor="middle">{text}</text>"#));
    }

    /// Draws a line, and names it below the panel.
    pub(crate) fn line(&mut self, name: &str, colour: &str, points: impl Iterator<Item = Point>) {
        let text = |point: Point| format!("{:.1},{:.1}", WIDTH * point.across, self.y(point.value));
        let points = points.map(text).collect::<Vec<_>>().join(" ");
        self.shapes.push(format!(r#"<polyline points="{points}" fill="none" stroke="{colour}"/>"#));

        let x = f64::from(self.lines / 2) * WIDTH / 2.0;
        let y = HEIGHT + 36.0 + f64::from(self.lines % 2) * 14.0;
        self.shapes.push(format!(r#"<text x="{x}" y="{y}" fill="{colour}">{name}</text>"#));
        self.lines += 1;
    }

    pub(crate) fn dot(&mut self, colour: &str, point: Point) {
        let x = WIDTH * point.across;
        let y = self.y(point.value);
        self.shapes.push(format!(r#"<circle cx="{x:.1}" cy="{y:.1}" r="2.5" fill="{colour}" fill-opacity="0.5"/>"#));
    }

    fn rule(&mut self, value: f64, style: &str) {
        let y = self.y(value);
        self.shapes.push(format!(r#"<line x2="{WIDTH}" y1="{y:.1}" y2="{y:.1}" {style}/>"#));
    }

    fn y(&self, value: f64) -> f64 {
        HEIGHT * (1.0 - value / self.top)
    }
}
