// Follows the style that is selected in Cockpit's session menu: light, dark, or that of the browser.

export function followTheme() {
    const browser = matchMedia("(prefers-color-scheme: dark)");
    const apply = () => {
        const style = localStorage.getItem("shell:style") ?? "auto";
        document.documentElement.classList.toggle("dark", style === "dark" || (style === "auto" && browser.matches));
    };
    browser.addEventListener("change", apply);
    addEventListener("storage", apply);
    apply();
}
